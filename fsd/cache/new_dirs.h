/* The directories that programs must not enter yet, because the option notify may still have to raise their events
 * (fsd/notify/replay_wait.h). No I/O: the caller passes in the time, on clock_now_ms. */
#ifndef KV_FSD_CACHE_NEW_DIRS_H
#define KV_FSD_CACHE_NEW_DIRS_H

#include "kvcore/base/buf.h"

enum {
    NEW_DIRS_MAX = 4096,      /* a further directory replaces the oldest */
    NEW_DIRS_WAIT_MS = 30000, /* a record lasts this long after the directory's change */
};

struct new_dir {
    uint64_t id;
    int64_t changed_ns; /* its ctime, which is the time of its last event */
    int64_t changed_ms; /* the same time, on this host's clock */
};

/* All fields are private. A zeroed struct is empty. */
struct new_dirs {
    struct buf table; /* an array of struct new_dir */
};

void new_dirs_close(struct new_dirs *dirs);

/* Replaces any record of that directory. Records nothing if the wait has ended already, or memory runs out. */
void new_dirs_add(struct new_dirs *dirs, struct new_dir dir, int64_t now_ms);
void new_dirs_remove(struct new_dirs *dirs, uint64_t id);
/* Returns the directory's record while its wait lasts, or NULL. The result is valid until the next call. */
const struct new_dir *new_dirs_find(struct new_dirs *dirs, uint64_t id, int64_t now_ms);

#endif
