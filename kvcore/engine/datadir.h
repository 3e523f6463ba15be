/* A data directory and its one owner.
 *
 *   LOCK        flock(2)ed by the owner for as long as it lives; holds its pid as text, for people
 *   kvfs.sock   the owner listens here, so that `kv -s DIR` finds it
 *
 * The kernel releases the lock when the process ends, however that happens. So a stale LOCK file never keeps anybody
 * out.
 */
#ifndef KV_ENGINE_DATADIR_H
#define KV_ENGINE_DATADIR_H

#include "kvcore/base/errmsg.h"

#include <stdbool.h>
#include <stddef.h>

#define DATADIR_SOCKET "kvfs.sock"

/* How long a new owner waits for the last one: for an owner that says it is ending, and for one that does not. */
enum { DATADIR_END_MS = 30000, DATADIR_NOTICE_MS = 500 };

struct datadir {
    int lock_fd; /* -1: no directory */
};

/* Creates the directory if it is missing (0700, parents too), and takes the lock. -EBUSY: another process has the lock
 * and keeps it. Negative with a sentence in `errmsg`. */
int datadir_open(struct datadir *datadir, const char *path, struct errmsg *errmsg);

/* Does the directory contain somebody's files, but no store? Then ret_name is the name of one of them (at most 255
 * bytes). False if the directory is missing or cannot be read. */
bool datadir_is_foreign(const char *path, char *ret_name, size_t name_bytes);

/* Announces datadir_close, so that the next owner waits for it. */
void datadir_end(struct datadir *datadir);
void datadir_close(struct datadir *datadir);

#endif
