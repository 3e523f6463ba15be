/* The notifications that a server sends (docs/reference/protocol.md, "Leases", "Open files" and "Inodes in use"):
 * `recall` ends leases, `gone` asks whether unlinked inodes are still in use, and `inuse?` asks which inodes eviction
 * must spare.
 *
 *   [2, "recall", [ticket, change, change, ...]]       change: [id] | [id, true] | [id, name] |
 *                                                   [id, name, true] | [id, nil]
 *   [2, "gone", [number, id, id, ...]]
 *   [2, "inuse?", []]
 */
#ifndef KV_RPC_NOTIFICATIONS_H
#define KV_RPC_NOTIFICATIONS_H

#include "kvcore/base/buf.h"

enum kv_change_kind {
    KV_CHANGE_ATTR,   /* [id]: the node's attributes */
    KV_CHANGE_DATA,   /* [id, true]: the node's attributes and bytes, or a directory's listing */
    KV_CHANGE_ENTRY,  /* [id, name]: which node this name in directory id leads to */
    KV_CHANGE_RIGHTS, /* [id, name, true]: the name leads to the same node, whose permissions have changed */
    KV_CHANGE_ALL,    /* [id, nil]: everything about the node, and every entry in it */
};

/* One thing that the client must forget. */
struct kv_change {
    uint64_t id;
    enum kv_change_kind kind;
    struct bytes name; /* set for ENTRY and RIGHTS */
};

static inline bool kv_change_is_named(const struct kv_change *change)
{
    return change->kind == KV_CHANGE_ENTRY || change->kind == KV_CHANGE_RIGHTS;
}

struct kv_recall {
    uint64_t ticket;
    const struct kv_change *changes;
    size_t count;
};

struct kv_gone {
    uint64_t number;
    const uint64_t *ids;
    size_t count;
};

/* Appends one encoded change. -ENOMEM: `changes` is untouched. */
int recall_add(struct buf *changes, const struct kv_change *change);

/* Appends the message `recall` with the `count` changes that recall_add has gathered. -ENOMEM: `out` is untouched. */
int recall_encode(struct buf *out, uint64_t ticket, const struct buf *changes, size_t count);

/* Appends the message `gone`; `ids` holds one uint64_t for each node. -ENOMEM: `out` is untouched. */
int gone_encode(struct buf *out, uint64_t number, const struct buf *ids);

/* Appends the message `inuse?`. -ENOMEM: `out` is untouched. */
int inuse_query_encode(struct buf *out);

#endif
