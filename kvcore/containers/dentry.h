/* A name in a directory: everything that the directory's indexes know about an entry. node.h says where a dentry lies
 * in memory and how its node is found. */
#ifndef KV_CONTAINERS_DENTRY_H
#define KV_CONTAINERS_DENTRY_H

#include "kvcore/base/bytes.h"

struct node;

enum dentry_kind {
    DENTRY_INSIDE, /* lies at the end of its struct node */
    DENTRY_LINK,   /* lies at the end of a struct link */
};

/* One name of one node. Packed, since padding for the pointer would push small files over a size class. */
struct dentry {
    struct node *dir; /* the directory that holds the name; NULL for the root's and for a node without a name */
    uint8_t name_len;
    uint8_t kind : 1; /* enum dentry_kind */
    uint8_t heat : 7; /* of the node, used only in the dentry inside it: see heat.h */
    char name[];      /* no terminator */
} __attribute__((packed, aligned(4)));

static inline struct bytes dentry_name(const struct dentry *dentry)
{
    return (struct bytes){dentry->name, dentry->name_len};
}

#endif
