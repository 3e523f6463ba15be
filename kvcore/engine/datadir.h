/* Creates a data directory, and locks it for one process, its owner.
 *
 *    LOCK        locked with flock(2) for as long as the owner runs; contains the owner's pid as text
 *    kvfs.sock   the owner's socket, through which `kv -s DIR` reaches it
 *
 * The kernel releases the lock however the process ends, so a stale LOCK file never prevents a start.
 */
#ifndef KV_ENGINE_DATADIR_H
#define KV_ENGINE_DATADIR_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

#define DATADIR_SOCKET "kvfs.sock"

/* How long datadir_open waits for the lock: if the owner has announced its shutdown, and otherwise. */
enum { DATADIR_SHUTDOWN_WAIT_MS = 30000, DATADIR_LOCK_WAIT_MS = 500 };

struct datadir {
    int lock_fd; /* -1 if no directory is open */
};

/* Creates the directory and its parents with mode 0700 if they are missing, and takes the lock. On failure, returns a
 * negative error and sets `errmsg`; -EBUSY means that another process holds the lock. */
int datadir_open(struct datadir *datadir, const char *path, struct errmsg *errmsg);

/* Returns whether the directory contains unrelated files and no store. If so, copies the name of one of them (at most
 * 255 bytes) to ret_name. Returns false if the directory is missing or unreadable. */
bool datadir_is_foreign(const char *path, char *ret_name, size_t name_bytes);

/* Announces in the lock file that the owner is shutting down, so that the next owner waits for datadir_close. */
void datadir_announce_close(struct datadir *datadir);
void datadir_close(struct datadir *datadir);

#endif
