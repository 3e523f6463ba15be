/* An operation's request and its reply as plain structs. rpc encodes and decodes them, the server executes them, and an
 * embedded mount passes them to its store as they are.
 *
 * All pointers in them are borrowed. A request's bytes must stay valid until the call that takes the request returns. A
 * reply's bytes are valid until the callback that received the reply returns, or, from a store that answers at once,
 * until its next request.
 */
#ifndef KV_RPC_REQUEST_H
#define KV_RPC_REQUEST_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"
#include "kvcore/rpc/op_list.h"

#include <sys/stat.h>

enum kv_op {
#define X(symbol, name, args, options, flags, reply) KV_OP_##symbol,
    KV_OP_LIST(X)
#undef X
        KV_OP_COUNT
};

enum kv_op_flag {
    KV_OP_W = 1,
    KV_OP_I = 2,
    KV_OP_A = 4,
    KV_OP_F = 8,
    KV_OP_L = 16,
    KV_OP_T = 32,
    KV_OP_M = 64,
    KV_OP_S = 128
};

enum kv_option_bit {
#define X(symbol, name, type, field) KV_OPT_BIT_##symbol,
    KV_OPTION_LIST(X)
#undef X
        KV_OPTION_COUNT
};

enum kv_option {
#define X(symbol, name, type, field) KV_OPT_##symbol = 1ull << KV_OPT_BIT_##symbol,
    KV_OPTION_LIST(X)
#undef X
};

static_assert(KV_OPTION_COUNT < 64, "options are bits of one number");

enum kv_ref_kind {
    KV_REF_KEY,  /* name: a whole key; empty: the root */
    KV_REF_ID,   /* id: the node's id */
    KV_REF_NAME, /* name: one component, in the directory `id` */
};

/* How a request names a node. A zeroed ref is the root. */
struct kv_ref {
    enum kv_ref_kind kind;
    uint64_t id;
    struct bytes name;
};

struct kv_request {
    enum kv_op op;
    uint64_t options; /* set of enum kv_option: which of the option fields below are given */
    struct kv_ref node;
    struct kv_ref target;
    const struct kv_ref *nodes; /* for the arguments N and P of op_list.h */
    const struct bytes *values; /* for P: one for each node */
    size_t node_count;
    struct bytes value;
    struct bytes name;
    union {
        uint64_t offset;
        uint64_t cookie;
        int64_t first; /* getrange: inclusive, negative from the end */
        int64_t delta;
        uint64_t ticket;  /* recalled: the recall's number; cancel: a message's id; kill: a session's id */
        uint64_t session; /* hello: the key of the session to resume; 0: begin a new one */
        int64_t ttl_ms; /* expire; also the option ttl, which no operation combines with another field of this union */
    };
    union {
        uint64_t length;
        int64_t last; /* getrange: inclusive */
    };
    uint64_t target_offset;
    uint64_t if_version;
    uint32_t mode;
    uint32_t umask; /* for new nodes: bits to take off the mode, unless the directory has a default ACL */
    uint32_t uid;
    uint32_t gid;
    uint32_t if_owner;
    uint32_t limit;
    uint64_t rdev;
    uint64_t size;
    int64_t atime_ns;
    int64_t mtime_ns;
    struct bytes after;
    struct bytes groups; /* the caller's groups, 4 bytes each, little endian */
    struct bytes host;   /* hello: identifies the client's running kernel */
    struct bytes user;   /* hello: whose password it is */
    uint64_t owner;      /* the owner of a lock */
    uint32_t pid;        /* the process that asks for a lock */
    uint32_t round;      /* how often the client's message ids have come round: the upper half of the change's number */
    uint32_t shard;      /* the number of a shard in its cluster (slot_map.h) */
    uint64_t map_version;    /* of the slot map by which the client has chosen this node */
    struct bytes durability; /* "written", "replicated" or "synced": a higher level than the node's for this answer */
};

/* A node's attributes. On the wire: an array in this order. */
struct kv_attr {
    uint64_t id;
    uint64_t version;
    uint32_t mode; /* st_mode */
    uint32_t uid;
    uint32_t gid;
    uint32_t nlink;
    uint64_t size;
    uint64_t stored; /* bytes of memory that the value takes */
    int64_t atime_ns;
    int64_t mtime_ns;
    int64_t ctime_ns;
    int64_t btime_ns;
    uint64_t rdev;
    int64_t expires_ns; /* 0: never */
    bool leased;        /* the session may cache these attributes, and the entry that led to the node, until a recall */
    bool plain;         /* leased, and the node has no xattrs; set only if the request has KV_OPT_LEASE */
};

/* The mode after a write, truncate or chown, which clear S_ISUID, and S_ISGID if the group may execute. (S_ISGID
 * without group execution once meant mandatory locking; inode(7).) */
static inline uint32_t kv_mode_without_setid(uint32_t mode)
{
    mode &= ~(uint32_t)S_ISUID;
    return mode & S_IXGRP ? mode & ~(uint32_t)S_ISGID : mode;
}

enum { KV_TOUCHED_MAX = 8 };

enum kv_reply_kind {
    KV_REPLY_NIL,
    KV_REPLY_BOOL,    /* uint: 0 or 1 */
    KV_REPLY_UINT,    /* uint */
    KV_REPLY_INT,     /* integer */
    KV_REPLY_TEXT,    /* pieces, as str */
    KV_REPLY_BYTES,   /* pieces, in order, as one bin */
    KV_REPLY_ATTR,    /* attr */
    KV_REPLY_ENTRIES, /* entries: names (ls, listxattr), [name, attr] (ls long), [name, cookie, attr] (readdir) */
    KV_REPLY_VALUES,  /* entries: value or, where !present, nil */
    KV_REPLY_MAP,     /* fields */
    KV_REPLY_ROWS,    /* fields, one row after the other; a row is a map without sections */
};

struct kv_entry {
    struct bytes name; /* in VALUES: the value */
    bool present;
    uint64_t cookie;
    struct kv_attr attr;
};

/* What each entry of a listing carries beside its name. */
enum kv_entry_shape { KV_ENTRY_NAME, KV_ENTRY_ATTR, KV_ENTRY_COOKIE_ATTR };

/* One field of a map: the text if text.data is set, else the number. */
struct kv_field {
    const char *name; /* "section.field" or "field" */
    uint64_t number;
    struct bytes text;
    bool begins; /* in ROWS: this field is the first of its row */
};

struct kv_reply {
    int error;                   /* 0, or a negative error; after an error only the next four fields are valid */
    char text[ERROR_TEXT_BYTES]; /* the reason, for people; "" if the error's name says everything */
    bool leased;                 /* the session may cache this error (ENOENT) until a recall */
    /* With KV_MOVED: HOST:PORT of the node to ask instead; empty: none is known. With KV_DETOUR: the key. */
    struct bytes primary;
    /* Not 0: another shard of the cluster may know better (docs/reference/protocol.md, "Clusters"). With -ESTALE it is the
     * shard's count of arrivals, else the version of its slot map. */
    uint64_t stamp;
    enum kv_reply_kind kind;
    enum kv_entry_shape shape;
    union {
        uint64_t uint;
        int64_t integer;
        struct kv_attr attr;
    };
    const struct bytes *pieces;
    const struct kv_entry *entries;
    const struct kv_field *fields;
    size_t count;   /* of pieces, entries or fields */
    uint64_t bytes; /* sum of the pieces */
    bool tells_touched;
    /* If tells_touched (see kv_tells_touched): the present attributes of the other nodes that the change has touched;
     * mode 0 means that the node is gone. NULL: the store cannot tell which nodes these are. */
    const struct kv_attr *touched;
    size_t touched_count;
};

/* One row of the table in op_list.h. */
struct kv_op_info {
    const char *name;
    const char *args;
    uint64_t options;
    uint32_t flags;
    enum kv_reply_kind reply;
};

const struct kv_op_info *kv_op_info(enum kv_op op);

/* KV_OP_COUNT: there is no such operation. */
enum kv_op kv_op_from_name(struct bytes name);

/* Does the answer also tell which other nodes the change has touched? */
static inline bool kv_tells_touched(enum kv_op op, uint64_t options)
{
    return options & KV_OPT_LEASE && kv_op_info(op)->flags & KV_OP_W;
}

static inline struct kv_ref kv_ref_key(struct bytes key) { return (struct kv_ref){KV_REF_KEY, 0, key}; }
static inline struct kv_ref kv_ref_id(uint64_t id) { return (struct kv_ref){KV_REF_ID, id, {NULL, 0}}; }
static inline struct kv_ref kv_ref_name(uint64_t dir, struct bytes name)
{
    return (struct kv_ref){KV_REF_NAME, dir, name};
}

/* Turns the reply into this error, with a text for people. Returns `code`. */
int kv_reply_fail(struct kv_reply *reply, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* The first piece of a BYTES or TEXT reply. A reply that came over a connection has only one. */
static inline struct bytes kv_reply_bytes(const struct kv_reply *reply)
{
    return reply->count ? reply->pieces[0] : (struct bytes){"", 0};
}

/* The first field with this name in a MAP or ROWS reply; NULL: there is none. */
const struct kv_field *kv_reply_field(const struct kv_reply *reply, const char *name);
/* The value of that field; 0 or "" if the field is missing or has the other type. */
uint64_t kv_reply_number(const struct kv_reply *reply, const char *name);
struct bytes kv_reply_text(const struct kv_reply *reply, const char *name);

#endif
