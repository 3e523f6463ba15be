/* Decides which session may have pages of a file that it can modify through a mapping. No I/O and no clock.
 *
 * One session at a time owns those pages, and hands them over on demand, as in Lustre and OCFS2. Hosts then see one
 * memory, whatever they synchronize with:
 *
 *   B: claim ──> EBUSY ··············································> "granted" ──> claim ──> the data
 *                  └──> "wanted" ──> A writes back and drops its pages ──> hand over
 *
 * FUSE reports no mmap(2), and no store before its write-back, so a reader of an `r+` mapping looks like a writer. A
 * file is therefore shared, and every claim succeeds, once its owner has shown itself as a reader, or it has changed
 * hands PAGE_OWNERS_CLEAN_HANDOVERS times without a write-back. The next write-back ends that. Its recall makes the
 * other mounts drop their pages, and claim again. Mounts are told of the sharing, so that they write back early.
 *
 * Ownership is only advice, because a write-back that would undo another host's bytes fails anyway (fsd/cache/twins.h).
 * So nothing is logged, the node may take the pages from an owner at any time, and no claim fails permanently. A
 * waiting mount repeats its claim, which also drives the timeouts. A mount does not report that it has closed a file:
 * like a lease, its entry stays until another session wants it, or the table is full.
 */
#ifndef KV_COHERENCE_PAGE_OWNERS_H
#define KV_COHERENCE_PAGE_OWNERS_H

#include "kvcore/rpc/notifications.h"
#include "kvcore/rpc/pages_action.h"

#include <sys/queue.h>

enum {
    PAGE_OWNERS_FILES_MAX = 65536,
    PAGE_OWNERS_WAITERS_MAX = 4096, /* for one file; further sessions get a place when they claim again */
    PAGE_OWNERS_CLEAN_HANDOVERS = 8,
    PAGE_OWNERS_HANDOVER_MS = 10000, /* how long a responsive owner may neither hand over nor write back */
};

/* A session is a number other than 0. The callbacks must not call back into the table. */
struct page_owners {
    bool (*is_responsive)(struct page_owners *owners, uint64_t session);
    /* `change` has one of the kinds KV_INVAL_PAGES_*. It may be lost. */
    void (*notify)(struct page_owners *owners, uint64_t session, const struct kv_invalidation *change);
    size_t count;
    /* The fields below are private. */
    void *tree;                      /* tsearch(3), by inode id */
    TAILQ_HEAD(, owned_file) by_use; /* least recently used first */
};

/* The caller sets the callbacks afterwards. */
void page_owners_init(struct page_owners *owners);
/* Accepts a zeroed struct. */
void page_owners_close(struct page_owners *owners);

/* Returns 0, or -EBUSY as described in enum pages_action. If memory runs out, the session goes on without an entry. */
int page_owners_step(struct page_owners *owners, uint64_t id, uint64_t session, enum pages_action action,
                     int64_t now_ms);

#endif
