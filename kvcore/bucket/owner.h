/* The object `owner`, which names the node that may write to a store's part of the bucket. No I/O.
 *
 * A copy of a store has the same part, and would take the original's newer objects for garbage. A copy differs in its
 * node id and its shard, so it finds another owner, and then only reads. A new primary of the same shard replaces the
 * owner before its first upload, which also stops a former primary that has not noticed the failover.
 *
 * The object also shows that the bucket is the right one. Without it, a missing object would mean a wrong prefix or an
 * unmounted disk as well as a loss. An operator empties it to hand the bucket to the next node that asks.
 *
 * A store may leave an `owner` in two locations, for example below a mount point and on the disk that was mounted there
 * later. So a new `owner` gets a series that depends on its location, and that is part of each id (bucket.h). An
 * `owner` with another series than the store's objects counts as missing.
 */
#ifndef KV_BUCKET_OWNER_H
#define KV_BUCKET_OWNER_H

#include <stdint.h>

#define OWNER_NAME "owner"

enum { OWNER_BYTES = 4 * 17 }; /* four numbers of 16 hexadecimal digits, each with a space or a newline */

/* A zeroed struct means that the bucket has no owner. */
struct bucket_owner {
    uint64_t node;
    uint64_t shard, epoch; /* both 0 on a single server */
};

void owner_encode(const struct bucket_owner *owner, unsigned series, char ret_text[OWNER_BYTES + 1]);
/* Returns a zeroed struct if the text is invalid. */
struct bucket_owner owner_decode(const char text[OWNER_BYTES]);
/* The result is meaningless if the text is invalid. */
unsigned owner_decode_series(const char text[OWNER_BYTES]);

bool owner_equal(const struct bucket_owner *a, const struct bucket_owner *b);
/* Returns whether the primary `self` may replace this owner, and delete objects. */
bool owner_yields_to(const struct bucket_owner *owner, const struct bucket_owner *self);

#endif
