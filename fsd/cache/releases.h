/* Lets the store free unlinked inodes once the kernel has forgotten them. Until this release, the store keeps (holds)
 * them for the mount, because a program may have them open.
 *
 * Releases are sent in batches, with one batch in flight at a time. A batch that times out, or fails for lack of memory
 * or because of the disk, is retried after a short delay, because the session and its holds may last as long as the
 * mount. Any other error means that the store has ended the session or has restarted, so the batch is not retried.
 *
 * The kernel may reference an inode again before its release is sent, for example a linked O_TMPFILE file. The release
 * then waits for the next FORGET. After an unlink and a failover, it would end the only hold of an open file.
 *
 * To save packets, a batch for a server is sent together with the next request that may need the freed memory, or after
 * a short delay.
 */
#ifndef KV_FSD_CACHE_RELEASES_H
#define KV_FSD_CACHE_RELEASES_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum { RELEASES_DELAY_MS = 10, RELEASES_RETRY_MS = 100, RELEASES_DELAYED_MAX = 64 };

struct releases {
    struct kv_call call; /* must be first: the backend passes it to the callback */
    struct backend *backend;
    struct buf refs;              /* the inodes to release, as an array of struct kv_ref */
    struct buf unconfirmed;       /* likewise; see releases_add_unconfirmed */
    struct buf *source;           /* which of those two the batch is from */
    struct lookup_counts *inodes; /* borrowed */
    struct journal *journal;      /* borrowed; may be NULL */
    bool in_flight;
    bool is_backing_off; /* the last batch failed, and the timer runs until the retry */
    struct buf batch;    /* a copy of the batch in flight, as an array of struct kv_ref */
    uv_timer_t timer;
};

/* Borrows the backend. Returns a libuv error on failure. */
int releases_init(struct releases *releases, uv_loop_t *loop, struct backend *backend);
/* No batch may be in flight. The loop must run once more afterwards. */
void releases_close(struct releases *releases);

/* Adds an inode to the next batch. */
void releases_add(struct releases *releases, uint64_t id);
/* Adds an inode that the store may hold for an earlier daemon. The store ignores a surplus release. */
int releases_add_unconfirmed(struct releases *releases, uint64_t id);
/* Returns the number of releases that have not been sent. */
size_t releases_count(const struct releases *releases);
/* Appends the releases without a reply to the journal. */
void releases_save(const struct releases *releases);
/* Sends the next batch, unless it is empty, another batch is in flight, or a retry delay is running. */
void releases_send(struct releases *releases);
/* Call this when no other request is about to be sent. Sends the batch immediately if the store is embedded or the
 * batch is large, and otherwise after RELEASES_DELAY_MS. */
void releases_send_soon(struct releases *releases);

#endif
