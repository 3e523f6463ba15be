/* Lets a new process resume the sessions of a client whose process has ended without `bye`, so that its locks and held
 * inodes survive. To the nodes this is a reconnect, and the successor needs none of them to start.
 *
 * The client logs whatever outlasts a connection, before a node or the caller can rely on it (resume_log.h): session
 * keys, the store's identity, members and slot map, the root, unsynced writes, and the shard of each held inode.
 *
 * Requests are not logged. A write in flight may or may not have executed, but the successor's `hello` closes the old
 * connection, so it cannot start later. The successor's wrap counts (pending.h) start above all earlier ones, so no new
 * write gets the cached reply of an old one.
 *
 * That `hello` also ends the leases and completes all recalls, so the caller must invalidate its caches before the loop
 * runs. A node repeats the in-use queries that have no reply.
 */
#ifndef KV_CLIENT_RESUME_H
#define KV_CLIENT_RESUME_H

#include "kvcore/client/route/resume_log.h"

struct client;

/* Restores the concatenated `records` of the predecessors, which may be empty, and appends to `log` from now on.
 * Borrows `log` until the client is freed. With records, call this before the first request and before the loop runs,
 * on a client with the same address. Returns -EPROTO or -ENOMEM on failure; the client can then only be freed. */
int client_resume(struct client *client, struct resume_log *log, struct bytes records);

/* Appends records that make all earlier ones unnecessary. Must not be called inside a callback of the client. */
void client_save(struct client *client);

#endif
