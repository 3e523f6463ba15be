/* Shows a client one directory of the store as if it were the root, so that the client sees only what is below it.
 *
 * The root's id is 1. So the ids of the root and of the directory change places in every message between the client's
 * user and the server. To the user that looks like a whole store: 1 is the directory, and no answer about it leads out.
 * Whole keys (KV_REF_KEY) stay as they are: they begin at the store's own root.
 */
#ifndef KV_CLIENT_ROUTE_SUBTREE_ROOT_H
#define KV_CLIENT_ROUTE_SUBTREE_ROOT_H

#include "kvcore/base/id.h"
#include "kvcore/rpc/recall.h"
#include "kvcore/rpc/request.h"

/* Converts an id between the client's user and the server, in either direction: the user's 1 is the server's `root`.
 * `root` 0: both use the same ids. */
static inline uint64_t root_swap(uint64_t root, uint64_t id)
{
    if (!root || (id != ROOT_ID && id != root))
        return id;
    return id == ROOT_ID ? root : ROOT_ID;
}

/* A copy of the user's request with the server's ids. Borrows what the request borrows. Lists of nodes are not
 * converted: release, keep and claim never name the root, and client_report_inuse converts its own. */
struct kv_request root_request(uint64_t root, const struct kv_request *request);

/* These turn the server's ids in a message into the user's. Attributes and changes are converted in place: they belong
 * to the decoder, which made them for this message. */
void root_reply(uint64_t root, struct kv_reply *reply);
void root_recall(uint64_t root, const struct kv_recall *recall);

#endif
