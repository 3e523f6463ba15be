/* The records and functions that the files of the mount's cache share with each other, and with prefetching. See
 * meta_cache.h and prefetch.h. */
#ifndef KV_FSD_CACHE_META_CACHE_INTERNAL_H
#define KV_FSD_CACHE_META_CACHE_INTERNAL_H

#include "fsd/cache/meta_cache.h"
#include "kvcore/base/buf.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/rpc/notifications.h"

#include <xxhash.h>

enum { COOKIE_FIRST = 3 }; /* the lowest cookie of an entry; a lower one restarts the listing (ops_dir.c) */

/* An inode that has been leased without interruption since the record was added. */
struct cached_inode {
    struct lru_entry lru; /* the key is the id */
    struct kv_attr attr;
    uint64_t added_at;     /* `last_sent` when the record was added */
    uint64_t parent;       /* the directory in which the inode was last seen, or 0 */
    int64_t lazy_until_ms; /* under a permission lease, when the times expire; otherwise 0 */
    LIST_HEAD(, cached_block) blocks;
    /* In meta_cache.unused or meta_cache.kept. Otherwise le_prev is NULL. */
    LIST_ENTRY(cached_inode) unused_link;
    uint64_t sent_size; /* the size after all writes in flight */
    bool has_sent_size; /* the blocks and `sent_size` include each of those writes */
    bool is_read_back;  /* a program has read the file while it had buffered changes */
    bool is_fetched;    /* the value came from the server, and has not been read yet */
    bool is_incidental; /* with is_fetched: as in struct meta_cache_request */
    bool is_from_stat;  /* with is_fetched: the value came with a stat, and not by read-ahead */
    bool is_looked_up;  /* the record has served a lookup */
    bool is_prefetched; /* the record came from a prefetched page of attributes, and no lookup has needed it yet */
    bool is_unreported; /* the record came from a request that the server does not count as a use */
    /* The record came from the walk of a subtree, and the server would count a program's lookup of it. That is a use of
     * a file without data, and it protects the cache entry that a directory belongs to. */
    bool needs_stat;
    bool is_returned;   /* the mount has asked the server to recall the lease */
    bool was_created;   /* by this mount */
    bool was_found;     /* by a program's lookup, at the server or in the cache */
    bool was_read;      /* a program has read the value */
    bool was_listed;    /* a program has listed the directory */
    bool was_requested; /* a batch of values has included the file, or a readlink the symlink */
};

/* One pass of read-ahead over a directory. */
struct read_ahead {
    struct buf files;      /* uint64_t ids of the regular files, in the order of the listing */
    uint64_t cookie;       /* the readdir cookie up to which `files` is filled */
    bool is_listed;        /* `files` has reached the end of the listing */
    size_t next;           /* the index of the first file that has not been considered */
    size_t end;            /* the index up to which the pass may advance */
    struct hash_set *read; /* the ids of the files that programs have read */
    uint64_t unread_bytes; /* the size of the values that were requested, less those that were read */
    size_t late_misses;    /* misses since the pass has ended */
};

/* Consecutive entries of a directory, in the order of their cookies. */
struct entry_list {
    struct buf entries, names;
};

/* The entries of a directory from its start. */
struct cached_listing {
    struct entry_list list;
    bool is_wanted;     /* the kernel may not cache this listing */
    bool is_prefetched; /* the walk of a subtree has requested it */
    bool is_complete;
};

/* A page that was fetched for a listing in progress. */
struct cached_page {
    TAILQ_ENTRY(cached_page) link;
    struct entry_list list;
    uint64_t cookie;    /* at which it was requested */
    int64_t elapsed_ms; /* how long the request took */
    bool has_attrs;     /* its entries were leased */
};

/* A directory whose names are cached, or are being listed. */
struct cached_dir {
    struct lru_entry lru; /* the key is the id */
    struct hash_set *names;
    uint64_t cookie; /* the readdir cookie up to which names are cached */
    uint64_t listed; /* the number of entries that pages have shown up to that cookie */
    bool is_complete;
    bool has_lost_leases; /* an entry's inode has been recalled since a walk has requested the listing */
    uint64_t last_cookie; /* the cookie of the last entry, or 0 if unknown */
    struct read_ahead ahead;
    struct cached_listing listing;
    TAILQ_HEAD(page_list, cached_page) pages; /* most recently used first */
    size_t name_count;                        /* its share of meta_cache.name_count */
    int64_t savings;                          /* the requests that prefetching has saved, less those that it has sent */
};

/* The state of a directory that outlasts its lease. */
struct dir_history {
    struct lru_entry lru; /* the key is the id */
    int64_t listed_until_ms, busy_until_ms;
    int64_t paused_until_ms; /* no names or values are prefetched until then */
    uint64_t recalls;
    int64_t recalled_ms[LEASE_THROTTLE_RECALLS]; /* a ring, indexed by `recalls` */
    bool lacks_attrs; /* a program has listed the entries after attrs_cookie without attributes */
    uint64_t attrs_cookie;
    int64_t attrs_until_ms; /* until then, the next page of attributes continues at attrs_cookie */
    uint64_t lookups;       /* of existing names, since the last page of attributes */
};

enum meta_cache_event_kind {
    META_CACHE_EMPTIED,         /* the leases have begun or ended */
    META_CACHE_RECALLED,        /* `change` is about to drop the records `inode` and `dir`, which may be NULL */
    META_CACHE_ATTR_NEEDED,     /* a program needs the attributes of `id`, or its entry with the key `name` */
    META_CACHE_LOOKUP_MISSED,   /* a lookup in the directory `id` must go to the server */
    META_CACHE_NAME_FOUND,      /* the server, or for the first time the cache, has found `inode` (or NULL) in `id` */
    META_CACHE_NAME_ABSENT,     /* the server has not found a name in the directory `id` */
    META_CACHE_INODE_ADDED,     /* the reply to `sent` has added `inode`, although no program has looked it up */
    META_CACHE_LISTING_STARTED, /* a program requests the first page of the directory `id` */
    META_CACHE_PAGE_ARRIVED,    /* `reply` is a page of a listing; `dir` is NULL unless its names were cached */
    META_CACHE_FILE_READ,       /* `thread` starts to read `inode`, which this mount has not just written */
    META_CACHE_VALUE_UNUSED,    /* the fetched value of `inode` is dropped before any read */
    META_CACHE_XATTRS_MISSED,   /* a program needs an xattr of `inode`, whose set is not cached */
    META_CACHE_TARGET_MISSED,   /* a program needs the target of the symlink `inode`, which is not cached */
};

/* The pointers are borrowed. The observer drops no record, apart from those of directories at META_CACHE_FILE_READ. */
struct meta_cache_event {
    enum meta_cache_event_kind kind;
    bool is_hit;    /* the cache has served the program */
    bool has_entry; /* the cache had the name, although perhaps not its inode */
    uint32_t thread;
    uint64_t id, name;
    struct cached_inode *inode;
    struct cached_dir *dir;
    const struct kv_invalidation *change;
    const struct meta_cache_request *sent;
    const struct kv_reply *reply;
};

static inline void meta_cache_notify(const struct meta_cache *cache, struct meta_cache_event event)
{
    if (cache->on_event)
        cache->on_event(cache->observer, &event);
}

static inline uint64_t meta_cache_mix(uint64_t id)
{
    id = (id ^ id >> 32) * 0x9e3779b97f4a7c15ull;
    return id ^ id >> 32;
}

/* Returns the key of an entry, which is never 0. */
static inline uint64_t meta_cache_entry_key(const struct meta_cache *cache, uint64_t dir, struct bytes name)
{
    uint64_t hash = XXH3_64bits_withSeed(name.data, name.len, meta_cache_mix(meta_cache_mix(cache->seed + dir)));
    return hash ? hash : 1;
}

/* Returns the size of the largest value that may be kept, given the limit for its origin. */
static inline uint64_t meta_cache_value_bytes_max(const struct meta_cache *cache, uint64_t limit)
{
    enum { VALUE_SHARE = 4 }; /* one written value or one request takes at most 1/VALUE_SHARE of the cache */
    uint64_t share = cache->values.bytes_max / VALUE_SHARE;
    return share < limit ? share : limit;
}

/* `key` is a file's id, or the key of an entry. */
static inline struct meta_cache_writes *meta_cache_writes_of(struct meta_cache *cache, uint64_t key)
{
    return &cache->writes[meta_cache_mix(key) & (META_CACHE_WRITE_COUNTERS - 1)];
}

/* Returns whether a write of this mount to `key` has been in flight at any time since the request was sent. */
static inline bool meta_cache_overlaps_write(struct meta_cache *cache, uint64_t key,
                                             const struct meta_cache_request *sent)
{
    const struct meta_cache_writes *writes = meta_cache_writes_of(cache, key);
    return writes->in_flight || writes->completed_at >= sent->number;
}

/* meta_cache.c */

/* Returns the inode's record, or NULL if there is none or the inode has expired. */
struct cached_inode *meta_cache_find_inode(struct meta_cache *cache, uint64_t id);
static inline bool meta_cache_is_unused(const struct cached_inode *inode) { return inode->unused_link.le_prev; }
/* Moves the record to one of the lists of unused records, or out of them if `list` is NULL. */
void meta_cache_move_unused(struct cached_inode *inode, struct cached_inode_list *list);
/* Returns the record of the inode that a leased name refers to, or NULL. */
struct cached_inode *meta_cache_find_entry(struct meta_cache *cache, uint64_t dir, struct bytes name);
/* Returns whether the directory is leased and its listing shows all names. */
bool meta_cache_is_listable(struct meta_cache *cache, uint64_t id);
/* Returns the directory's record, and adds one if necessary. Returns NULL if its names cannot be cached. */
struct cached_dir *meta_cache_open_dir(struct meta_cache *cache, uint64_t id);
/* Call this after a directory's record has grown or shrunk. May drop any directory, including this one. */
void meta_cache_account_dir(struct meta_cache *cache, struct cached_dir *dir);
void meta_cache_reset_read_ahead(struct read_ahead *ahead);

/* meta_cache_history.c */

/* Returns the directory's history, and adds one if necessary. Returns NULL if memory runs out. */
struct dir_history *meta_cache_open_history(struct meta_cache *cache, uint64_t id);
/* Call this before a recall drops anything. */
void meta_cache_count_recall(struct meta_cache *cache, const struct kv_invalidation *change);
/* Returns when times that were requested at `sent_ms` expire, or 0 if the directory needs an ordinary lease. */
int64_t meta_cache_lazy_deadline(struct meta_cache *cache, uint64_t id, int64_t sent_ms);

/* meta_cache_listing.c */

/* Drops the listing and the pages. Accepts NULL. */
void meta_cache_drop_listing(struct cached_dir *dir);
/* Returns the size of the listing and the pages. */
size_t meta_cache_listing_bytes(const struct cached_dir *dir);
/* Adds the page that was requested at `cookie`. */
void meta_cache_fill_listing(struct cached_dir *dir, uint64_t cookie, const struct kv_reply *reply);
/* Returns the cookie at which the whole listing continues. */
uint64_t meta_cache_listing_end(const struct cached_dir *dir);
/* Returns the id of an entry of the whole listing, or 0 beyond its end. */
uint64_t meta_cache_listed_id(const struct cached_dir *dir, size_t index);
bool meta_cache_serve_listing(struct meta_cache *cache, const struct kv_request *request, struct kv_reply *ret_reply);

/* meta_cache_values.c */

void meta_cache_drop_value(struct meta_cache *cache, struct cached_inode *inode);
void meta_cache_drop_values(struct meta_cache *cache);
/* Takes the blocks of a record that is about to be dropped, if they are worth keeping until the next lease. */
void meta_cache_retain_value(struct meta_cache *cache, struct cached_inode *inode);
/* Gives a record its retained blocks if the value is unchanged, and otherwise drops them. */
void meta_cache_restore_value(struct meta_cache *cache, struct cached_inode *inode);
/* Applies a write that is about to be sent to the cached value. Returns the id of the file whose value it changes, or
 * 0. */
uint64_t meta_cache_write_value(struct meta_cache *cache, const struct kv_request *request);
/* Caches the value from the reply to `sent`, which must be no older than the inode's record. */
void meta_cache_fill_value(struct meta_cache *cache, struct cached_inode *inode, const struct meta_cache_request *sent,
                           struct bytes value);
/* Likewise for the reply to an `mget` of these files, which may be an error. */
void meta_cache_fill_values(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_ref *files,
                            size_t count, const struct kv_reply *reply);
/* Call this when the cache serves a lookup of the inode. */
void meta_cache_record_lookup(struct meta_cache *cache, struct cached_inode *inode);
bool meta_cache_serve_read(struct meta_cache *cache, const struct kv_request *request, uint32_t thread,
                           struct kv_reply *ret_reply);
bool meta_cache_serve_target(struct meta_cache *cache, uint64_t id, struct kv_reply *ret_reply);

/* meta_cache_xattrs.c */

/* Caches the reply to a `xattrs`. */
void meta_cache_fill_xattrs(struct meta_cache *cache, struct bytes set);
/* Serves a getxattr or listxattr of an inode with this digest. Returns -ENOENT if the set is not cached, and another
 * error if the store must reply. */
int meta_cache_serve_xattrs(struct meta_cache *cache, struct kv_xattr_digest digest, const struct kv_request *request,
                            struct kv_reply *ret_reply);

#endif
