/* Records the threads that have been sent a page of a listing, and have not requested the next one. Such a thread has
 * either abandoned its listing, or is stalled and may yet add the page to the kernel's cache. /proc tells them apart,
 * unless the thread is hidden. */
#ifndef KV_FSD_HOST_LISTERS_H
#define KV_FSD_HOST_LISTERS_H

#include "kvcore/base/buf.h"

/* All fields are private. A zeroed struct is empty. */
struct listers {
    struct buf threads; /* an array of struct lister */
    size_t kept;        /* how many were left by the last check of all threads */
};

void listers_close(struct listers *listers);

/* Call this before sending a page. Returns -ENOMEM on failure. */
int listers_add(struct listers *listers, int thread, uint64_t dir, uint64_t version);
/* Call this when the thread requests a page. */
void listers_remove(struct listers *listers, int thread);

/* Returns whether a thread may not have applied a page from before this version of the directory. */
bool listers_has_stalled(struct listers *listers, uint64_t dir, uint64_t version);

#endif
