/* Finds the first store into a file whose writable pages several hosts share (kvcore/coherence/page_owners.h).
 *
 * The kernel reports no store, and would write the page back only after about 30 s. Until then, the other hosts would
 * read the old bytes. So a worker writes the shared files back in turn, one in each interval. That sends no request
 * unless a page is modified, and takes about 0.2 ms. The first write-back ends the sharing.
 */
#ifndef KV_FSD_REQUEST_SHARED_PAGES_H
#define KV_FSD_REQUEST_SHARED_PAGES_H

#include "fsd/coherence/attr_barrier.h"

enum { SHARED_PAGES_POLL_MS = 50 };

struct shared_pages {
    /* Called before each write-back. A file for which it returns false is removed. */
    bool (*confirm)(struct fs *fs, uint64_t id);
    /* The fields below are private. */
    struct fs *fs;
    struct buf ids;
    size_t next;      /* an index into `ids` */
    uv_timer_t timer; /* runs while there are any */
    struct attr_wait wait;
    bool is_waiting;
};

void shared_pages_init(struct shared_pages *shared, struct fs *fs, uv_loop_t *loop,
                       bool (*confirm)(struct fs *fs, uint64_t id));
/* The loop must run once more afterwards. */
void shared_pages_close(struct shared_pages *shared);

/* Accepts a file that has been added. If memory runs out, the kernel's own write-back must do. */
void shared_pages_add(struct shared_pages *shared, uint64_t id);

#endif
