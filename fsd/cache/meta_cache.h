/* What this daemon knows of a server's nodes, and so may answer by itself while the session has leases. The kernel
 * makes several messages of one system call, and all but one ask for what earlier answers have told already.
 *
 *   unlink(2)           GETATTR of the directory, UNLINK
 *   rename(2)           GETATTR of the directories, LOOKUP of the new name, RENAME
 *   open(2), write(2)   GETATTR of the directory, LOOKUP of the new name, CREATE, GETXATTR, WRITE
 *
 * Pure: requests, answers and recalls go in, knowledge comes out. Two things are known:
 *
 *   attributes   of the nodes last heard of, and whether they have any xattr. They come from every leased answer. The
 *                answer to a change of ours also tells what the change did to other nodes (docs/reference/protocol.md, "Leases").
 *   names        of directories that were made here, or listed to the end: a name that is not among them does not
 *                exist. Names are kept as hashes; one too many costs a question, one too few would be an error. Where
 *                programs ask again and again for names that do not exist, the daemon lists the directory of its own
 *                accord, one page for each such question.
 *
 * WHY IT IS TRUE. Changes by others are recalled before their authors have an answer, and a change to a directory's
 * names recalls the directory. Our own changes recall nothing, so all of them must pass here. Answers come in the order
 * in which the requests were executed, except an answer that had to wait at the server. So nothing is learned from an
 * answer if a recall came after its request, or if a later request was answered before it; such an answer only removes
 * what is older than itself. A program that asks while a change is under way may see the old state. The kernel lets
 * nobody else into a directory while it changes an entry there, so no two changes of one name are under way at once.
 */
#ifndef KV_FSD_CACHE_META_CACHE_H
#define KV_FSD_CACHE_META_CACHE_H

#include "kvcore/base/hash_set.h"
#include "kvcore/rpc/request.h"

enum {
    META_CACHE_ATTRS = 8192,        /* a power of two */
    META_CACHE_DIRS = 64,           /* whose names are known */
    META_CACHE_NAMES_MAX = 1 << 20, /* in all of these directories: 8 to 22 MiB */
    META_CACHE_NEGATIVES = 256,
    META_CACHE_MISS_COUNTERS = 64,
    META_CACHE_PAGE = 64,          /* names; the shortest page that the store gives */
    META_CACHE_LISTED_MAX = 65536, /* names: a larger directory is not listed of our own accord */
    META_CACHE_ROOT_MISSES = 16,   /* lookups of missing names in the mount point before the daemon lists it */
};

/* A directory whose names are known, or are being listed. */
struct meta_cache_dir {
    struct hash_set *names;
    uint64_t last_used; /* `clock` at the last use; the directory unused for longest makes room */
    uint64_t cookie;    /* the cookie up to which the names are known */
    bool is_complete;
};

/* How many names that do not exist were asked for in this directory of late. */
struct meta_cache_misses {
    uint64_t dir, count;
};

struct meta_cache {
    uint64_t hits; /* questions that the server did not have to answer */
    /* The rest is private. */
    bool enabled;
    uint64_t seed;
    uint64_t last_sent, last_replied; /* requests by number: the last sent, and the last answered */
    uint64_t invalidations;           /* recalls, and whatever else forbids to learn from older answers */
    uint64_t clock;
    struct kv_attr *attrs; /* by id; a newcomer replaces the node in its place; id 0: none */
    uint64_t dir_ids[META_CACHE_DIRS];
    struct meta_cache_dir dirs[META_CACHE_DIRS];
    size_t name_count;
    /* hashes of names that we denied; the kernel does not remember such an answer */
    uint64_t negatives[META_CACHE_NEGATIVES];
    struct meta_cache_misses misses[META_CACHE_MISS_COUNTERS];
    uint64_t prefetch_dir; /* a directory to list further; 0: none */
    /* A readdir of the mount point has been in flight since another session last changed its names. The kernel may
     * cache a reply that arrives after the recall. */
    bool is_root_listed;
    size_t root_readdirs; /* in flight */
};

/* What must be remembered of a request until its answer comes. */
struct meta_cache_request {
    enum kv_op op;
    bool is_write;
    uint64_t number, invalidations;
    uint64_t cookie;
    uint64_t dir, removed; /* a name that is to go, by its hash; 0: none */
    uint64_t to_dir, created;
};

/* Nothing is known or learned until there are leases. The seed is for the hashes of names, since others choose the
 * names. */
void meta_cache_init(struct meta_cache *cache, uint64_t seed);
void meta_cache_close(struct meta_cache *cache);

/* Leases begin, or end. Either way everything known is dropped. */
void meta_cache_set_enabled(struct meta_cache *cache, bool enabled);
/* The server recalls something about this node, or an entry in it. */
void meta_cache_recall(struct meta_cache *cache, uint64_t id);
/* The recall says that the directory's listing has changed; the kernel drops its copy. */
void meta_cache_recall_listing(struct meta_cache *cache, uint64_t id);
/* May the daemon or the kernel have a listing of the mount point? If not, a traversal lease is enough (coherence.h). */
static inline bool meta_cache_is_root_listed(const struct meta_cache *cache) { return cache->is_root_listed; }

/* meta_cache_on_request must be called for every request to the server, before it is sent, and meta_cache_on_reply for
 * every answer, errors too. */
struct meta_cache_request meta_cache_on_request(struct meta_cache *cache, const struct kv_request *request);
void meta_cache_on_reply(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply);

/* Is it worth asking the server for one more page of some directory? Then send *ret_request, like any other request. */
bool meta_cache_next_prefetch(struct meta_cache *cache, struct kv_request *ret_request);

/* The node's attributes, borrowed until the next call of another function here. NULL: not known, ask the server. */
const struct kv_attr *meta_cache_attr(struct meta_cache *cache, uint64_t id);
/* Is it known that the node has no xattrs, and so no ACLs? */
bool meta_cache_has_no_xattrs(struct meta_cache *cache, uint64_t id);
/* Is it known that the directory has no such name? False: ask the server. Also false if the same name is asked for
 * again soon: the kernel may keep the server's answer, but not ours. */
bool meta_cache_is_absent(struct meta_cache *cache, uint64_t dir, struct bytes name);

#endif
