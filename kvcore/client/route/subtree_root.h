/* Presents one directory of the store as the root, so that a client sees only that subtree.
 *
 * The root's id is 1, so the ids of the root and of the directory are swapped in every message between the caller and
 * the server. The caller sees a complete store in which inode 1 is the directory, and no reply leads outside it. Full
 * keys (KV_REF_KEY) are not translated: they start at the store's real root.
 */
#ifndef KV_CLIENT_ROUTE_SUBTREE_ROOT_H
#define KV_CLIENT_ROUTE_SUBTREE_ROOT_H

#include "kvcore/base/id.h"
#include "kvcore/rpc/notifications.h"
#include "kvcore/rpc/request.h"

/* Translates an id in either direction: the caller's 1 is the server's `root`. If `root` is 0, the id is unchanged. */
static inline uint64_t subtree_root_swap(uint64_t root, uint64_t id)
{
    if (!root || (id != ROOT_ID && id != root))
        return id;
    return id == ROOT_ID ? root : ROOT_ID;
}

/* Returns a shallow copy of the caller's request with the server's ids. Lists of inodes are not translated: `release`,
 * `keep` and `claim` never refer to the root, and client_report_inuse translates its own list. */
struct kv_request subtree_root_request(uint64_t root, const struct kv_request *request);

/* Translate the server's ids in a message to the caller's. Attributes and invalidations are modified in place, which is
 * safe because the decoder allocated them for this message. */
void subtree_root_reply(uint64_t root, struct kv_reply *reply);
void subtree_root_recall(uint64_t root, const struct kv_recall *recall);

#endif
