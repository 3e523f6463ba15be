/* Makes the loser of a race for a new name see that name in its next call. No I/O.
 *
 * The loser gets EEXIST or ENOTEMPTY while it holds the directory's lock, for which the recall of the missing name is
 * still waiting. Its next call could therefore get ENOENT. So the directory's attributes are not cached until that
 * notification is sent, and the getattr of the loser's next path walk waits for it.
 *
 * Another thread may hold the lock, so it waits only if its stack shows a path walk. Hidden threads all have the id 0,
 * so the wait has a limit.
 *
 * Rejected: replying ESTALE, which the program sees if its call has been repeated already.
 */
#ifndef KV_FSD_CACHE_TAKEN_NAMES_H
#define KV_FSD_CACHE_TAKEN_NAMES_H

#include <stdbool.h>
#include <stdint.h>

enum {
    TAKEN_NAMES_MAX = 32,
    TAKEN_NAMES_WAIT_MS = 150, /* by then a short timeout has ended */
    TAKEN_NAMES_ANY_THREAD = -1,
};

struct taken_name {
    uint64_t dir;
    uint64_t seq; /* the notification after which the kernel no longer has the name as missing */
    int thread;
};

/* A zeroed struct is empty. */
struct taken_names {
    uint64_t last_seq; /* of the newest record, or 0 */
    /* The fields below are private. */
    struct taken_name ring[TAKEN_NAMES_MAX];
    int64_t until_ms[TAKEN_NAMES_MAX];
    unsigned next;
};

/* Replaces the oldest record if the table is full. */
void taken_names_add(struct taken_names *names, struct taken_name name, int64_t now_ms);
/* Returns whether the thread waits for a notification in `dir` that is later than `sent_seq`. */
bool taken_names_has(const struct taken_names *names, uint64_t dir, int thread, uint64_t sent_seq, int64_t now_ms);

#endif
