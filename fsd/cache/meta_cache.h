/* The metadata cache. While the session has leases, it lets the mount serve getattr, getxattr and negative lookups
 * without a round trip to the server. The kernel sends several messages for one system call, and all but one ask for
 * information that earlier replies already contained:
 *
 *   unlink(2)           GETATTR of the directory, UNLINK
 *   rename(2)           GETATTR of the directories, LOOKUP of the new name, RENAME
 *   open(2), write(2)   GETATTR of the directory, LOOKUP of the new name, CREATE, GETXATTR, WRITE
 *
 * The module does no I/O: the caller passes it every request, reply and recall. It caches two things:
 *
 *   attributes   The attributes of recently seen inodes, and whether they have any xattr. They come from every
 *                leased reply. The reply to a write also has the new attributes of the other inodes that the write
 *                changed (docs/reference/protocol.md, "Leases").
 *   names        All names of directories that this mount created or listed completely, so that any other name is
 *                known to be absent. Names are stored as hashes: an extra hash costs a request, but a missing one
 *                would be an error. If programs repeatedly look up absent names in a directory, the mount
 *                prefetches its listing, one page for each such lookup.
 *
 * Correctness: a write by another client causes a recall before that client gets its reply, and a change to a
 * directory's names recalls the directory. The mount's own writes cause no recall, so all of them must pass through
 * this module. Replies arrive in execution order, except for a reply that was delayed at the server. So a reply adds
 * nothing to the cache if a recall arrived after its request was sent, or if a later request has already had its reply.
 * Such a reply only evicts older entries. A program may see the old state while a write is in flight. The kernel locks
 * a directory while it changes an entry, so two writes to the same name are never in flight together.
 */
#ifndef KV_FSD_CACHE_META_CACHE_H
#define KV_FSD_CACHE_META_CACHE_H

#include "kvcore/base/hash_set.h"
#include "kvcore/rpc/request.h"

enum {
    META_CACHE_ATTRS = 8192,        /* a power of two */
    META_CACHE_WAYS = 4,            /* entries per set, so that inodes with equal hashes do not evict each other */
    META_CACHE_DIRS = 64,           /* directories whose names are cached */
    META_CACHE_NAMES_MAX = 1 << 20, /* names in all of these directories together: 8 to 22 MiB */
    META_CACHE_NEGATIVES = 256,
    META_CACHE_MISS_COUNTERS = 64,
    META_CACHE_PAGE = 64,          /* names per prefetch request; the store's minimum page size */
    META_CACHE_LISTED_MAX = 65536, /* prefetching stops at this number of names in a directory */
    META_CACHE_ROOT_MISSES = 16,   /* lookups of absent names in the mount point before its listing is prefetched */
};

/* A directory whose names are cached, or are being listed. */
struct meta_cache_dir {
    struct hash_set *names;
    uint64_t last_used; /* `clock` at the last use, for LRU replacement */
    uint64_t cookie;    /* the readdir cookie up to which names are cached */
    bool is_complete;
};

/* The number of recent lookups of absent names in one directory. */
struct meta_cache_misses {
    uint64_t dir, count;
};

struct meta_cache {
    uint64_t hits; /* requests served without the server */
    /* The fields below are private. */
    bool enabled;
    uint64_t seed;
    uint64_t last_sent, last_replied; /* request numbers */
    uint64_t invalidations;           /* counts recalls and other events that make earlier replies uncacheable */
    uint64_t clock;
    struct kv_attr *attrs; /* set-associative by id; an empty entry has id 0 */
    uint64_t dir_ids[META_CACHE_DIRS];
    struct meta_cache_dir dirs[META_CACHE_DIRS];
    size_t name_count;
    /* hashes of names for which meta_cache_is_absent recently returned true */
    uint64_t negatives[META_CACHE_NEGATIVES];
    struct meta_cache_misses misses[META_CACHE_MISS_COUNTERS];
    uint64_t prefetch_dir; /* the directory whose next page should be prefetched, or 0 */
    /* A readdir of the mount point has been in flight since another session last changed its names. The kernel may
     * cache a reply that arrives after the recall. */
    bool is_root_listed;
    size_t root_readdirs; /* readdirs of the mount point that are in flight */
};

/* The state to keep for a request until its reply arrives. */
struct meta_cache_request {
    enum kv_op op;
    bool is_write;
    uint64_t number, invalidations;
    uint64_t cookie;
    uint64_t dir, removed; /* the directory, and the hash of the name that the request removes or 0 */
    uint64_t to_dir, created;
};

/* Initializes a disabled cache. `seed` randomizes the hashes of names, because other hosts choose the names. */
void meta_cache_init(struct meta_cache *cache, uint64_t seed);
void meta_cache_close(struct meta_cache *cache);

/* Enables the cache when the session gets leases, or disables it when they end. Empties the cache in both cases. */
void meta_cache_set_enabled(struct meta_cache *cache, bool enabled);
/* Drops an inode's cached attributes and names after a recall of the inode or of an entry in it. */
void meta_cache_recall(struct meta_cache *cache, uint64_t id);
/* Handles a recall of a directory's listing, which makes the kernel drop its copy. */
void meta_cache_recall_listing(struct meta_cache *cache, uint64_t id);
/* Returns whether the daemon or the kernel may have cached a listing of the mount point. If not, a traversal lease is
 * sufficient (coherence.h). */
static inline bool meta_cache_is_root_listed(const struct meta_cache *cache) { return cache->is_root_listed; }

/* Call meta_cache_on_request before sending any request to the server, and meta_cache_on_reply for every reply,
 * including errors. */
struct meta_cache_request meta_cache_on_request(struct meta_cache *cache, const struct kv_request *request);
void meta_cache_on_reply(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply);

/* Returns whether a directory page should be prefetched. If so, the caller sends *ret_request like any other
 * request. */
bool meta_cache_next_prefetch(struct meta_cache *cache, struct kv_request *ret_request);

/* Returns the inode's attributes, valid until the next call into this module, or NULL on a cache miss. */
const struct kv_attr *meta_cache_attr(struct meta_cache *cache, uint64_t id);
/* Returns true if the inode is cached and has no xattrs, and hence no ACLs. */
bool meta_cache_has_no_xattrs(struct meta_cache *cache, uint64_t id);
/* Returns true if the directory is known not to contain the name, and false if the server must be queried. Also returns
 * false for a repeated lookup of the same name, because the kernel may cache the server's negative reply but not one
 * from this cache. */
bool meta_cache_is_absent(struct meta_cache *cache, uint64_t dir, struct bytes name);

#endif
