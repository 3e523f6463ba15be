/* Records the threads that have requested a page of a listing, and not yet the next one. After the reply, such a thread
 * has either abandoned its listing, or is stalled and may yet add the page to the kernel's cache. /proc tells them
 * apart. Threads without an id are not recorded. */
#ifndef KV_FSD_HOST_LISTERS_H
#define KV_FSD_HOST_LISTERS_H

#include "kvcore/base/buf.h"

/* All fields are private. A zeroed struct is empty. */
struct listers {
    struct buf threads; /* an array of struct lister */
    size_t kept;        /* how many were left by the last check of all threads */
};

/* The oldest page that a thread may still add to the kernel's cache. */
enum pending_page { PAGE_NONE, PAGE_CURRENT, PAGE_OLD };

void listers_close(struct listers *listers);

/* `generation` counts the directory's changes. Returns -ENOMEM on failure. */
int listers_on_request(struct listers *listers, int thread, uint64_t dir, uint32_t generation);
void listers_on_reply(struct listers *listers, int thread, bool has_entries);

/* Also removes the threads of this directory that have resumed. */
enum pending_page listers_find_pending(struct listers *listers, uint64_t dir, uint32_t generation);
/* Visits the threads whose last reply had entries. */
void listers_visit_replied(struct listers *listers, void (*visit)(void *user, int thread, uint64_t dir), void *user);

#endif
