#include "fsd/cache/meta_cache.h"

#include "kvcore/base/error.h"
#include "kvcore/base/id.h"

#include <assert.h>
#include <stdlib.h>
#include <xxhash.h>

enum { COOKIE_FIRST = 3 }; /* the lowest cookie of an entry; a lower one restarts the listing (ops_dir.c) */

static_assert((META_CACHE_ATTRS & (META_CACHE_ATTRS - 1)) == 0 &&
                  (META_CACHE_NEGATIVES & (META_CACHE_NEGATIVES - 1)) == 0,
              "masks");

static uint64_t mix(uint64_t id)
{
    id = (id ^ id >> 32) * 0x9e3779b97f4a7c15ull;
    return id ^ id >> 32;
}

static uint64_t hash_of(const struct meta_cache *cache, struct bytes name)
{
    uint64_t hash = XXH3_64bits_withSeed(name.data, name.len, cache->seed);
    return hash ? hash : 1;
}

static uint64_t *negative_at(struct meta_cache *cache, uint64_t dir, uint64_t hash)
{
    return &cache->negatives[mix(dir + hash) & (META_CACHE_NEGATIVES - 1)];
}

/* --- directories --- */

static struct meta_cache_dir *dir_find(struct meta_cache *cache, uint64_t id)
{
    for (size_t i = 0; i < META_CACHE_DIRS; i++)
        if (cache->dir_ids[i] == id) {
            cache->dirs[i].last_used = ++cache->clock;
            return &cache->dirs[i];
        }
    return NULL;
}

static void dir_drop(struct meta_cache *cache, struct meta_cache_dir *dir)
{
    if (!dir)
        return;
    cache->name_count -= dir->names ? dir->names->count : 0;
    hash_set_free(&dir->names);
    *dir = (struct meta_cache_dir){0};
    cache->dir_ids[dir - cache->dirs] = 0;
}

static struct meta_cache_dir *dir_least_recent(struct meta_cache *cache)
{
    struct meta_cache_dir *dir = cache->dirs;
    for (size_t i = 1; i < META_CACHE_DIRS; i++)
        if (cache->dirs[i].last_used < dir->last_used)
            dir = &cache->dirs[i];
    return dir;
}

static struct meta_cache_dir *dir_begin(struct meta_cache *cache, uint64_t id, bool is_complete)
{
    dir_drop(cache, dir_find(cache, id));
    struct meta_cache_dir *dir = dir_least_recent(cache);
    dir_drop(cache, dir);
    cache->dir_ids[dir - cache->dirs] = id;
    *dir = (struct meta_cache_dir){.last_used = ++cache->clock, .is_complete = is_complete};
    return dir;
}

static void drop_dirs(struct meta_cache *cache)
{
    for (size_t i = 0; i < META_CACHE_DIRS; i++)
        dir_drop(cache, &cache->dirs[i]);
}

/* Adds a name to the directory. If the cache is full, which is rare, drops all directories and returns false. */
static bool dir_add(struct meta_cache *cache, struct meta_cache_dir *dir, uint64_t hash)
{
    size_t count = dir->names ? dir->names->count : 0;
    if (cache->name_count >= META_CACHE_NAMES_MAX || !hash_set_add(&dir->names, hash)) {
        drop_dirs(cache);
        return false;
    }
    cache->name_count += dir->names->count - count;
    return true;
}

static void add_name(struct meta_cache *cache, uint64_t id, uint64_t hash)
{
    uint64_t *negative = negative_at(cache, id, hash);
    struct meta_cache_dir *dir = dir_find(cache, id);
    if (*negative == hash)
        *negative = 0;
    if (dir)
        dir_add(cache, dir, hash);
}

static void remove_name(struct meta_cache *cache, uint64_t id, uint64_t hash)
{
    struct meta_cache_dir *dir = dir_find(cache, id);
    size_t count = dir && dir->names ? dir->names->count : 0;
    if (!count)
        return;
    hash_set_remove(&dir->names, hash);
    cache->name_count -= count - (dir->names ? dir->names->count : 0);
}

/* --- attributes --- */

/* Returns the entry that holds this inode, or else the entry that the inode would replace: an empty one of its set if
 * possible, otherwise one that varies from request to request. */
static struct kv_attr *attr_at(struct meta_cache *cache, uint64_t id)
{
    struct kv_attr *set = &cache->attrs[mix(id) * META_CACHE_WAYS & (META_CACHE_ATTRS - 1)];
    struct kv_attr *victim = &set[mix(cache->last_sent) % META_CACHE_WAYS];
    for (struct kv_attr *entry = set; entry < set + META_CACHE_WAYS; entry++) {
        if (entry->id == id)
            return entry;
        if (entry->id == 0)
            victim = entry;
    }
    return victim;
}

/* Applies the attributes from a reply; mode 0 means that the inode was deleted. `is_newest` is true if no recall or
 * later reply has overtaken this reply. An inode with an expiry time is not cached, because expiry is not a write, and
 * the server recalls the inode only when it next encounters it. A reply without a lease does not end an earlier lease.
 */
static void update_attr(struct meta_cache *cache, const struct kv_attr *attr, bool is_newest)
{
    struct kv_attr *at = attr_at(cache, attr->id);
    if (is_newest && attr->leased && !attr->expires_ns)
        *at = *attr;
    else if (at->id == attr->id && (at->version < attr->version || attr->expires_ns || !attr->mode))
        at->id = 0;
}

/* --- lifecycle --- */

void meta_cache_init(struct meta_cache *cache, uint64_t seed) { *cache = (struct meta_cache){.seed = seed}; }

void meta_cache_close(struct meta_cache *cache)
{
    meta_cache_set_enabled(cache, false);
    free(cache->attrs);
    cache->attrs = NULL;
}

static void drop_all(struct meta_cache *cache)
{
    cache->invalidations++;
    drop_dirs(cache);
    for (size_t i = 0; cache->attrs && i < META_CACHE_ATTRS; i++)
        cache->attrs[i].id = 0;
}

void meta_cache_set_enabled(struct meta_cache *cache, bool enabled)
{
    drop_all(cache);
    if (enabled && !cache->attrs)
        cache->attrs = calloc(META_CACHE_ATTRS, sizeof *cache->attrs);
    cache->enabled = enabled && cache->attrs;
}

void meta_cache_recall(struct meta_cache *cache, uint64_t id)
{
    cache->invalidations++;
    if (!cache->enabled)
        return;
    if (attr_at(cache, id)->id == id)
        attr_at(cache, id)->id = 0;
    dir_drop(cache, dir_find(cache, id));
}

void meta_cache_recall_listing(struct meta_cache *cache, uint64_t id)
{
    struct meta_cache_misses *misses = &cache->misses[mix(id) & (META_CACHE_MISS_COUNTERS - 1)];
    if (id != ROOT_ID)
        return;
    cache->is_root_listed = cache->root_readdirs > 0;
    if (misses->dir == id)
        misses->count = 0;
}

/* --- requests and replies --- */

static bool lists_root(const struct meta_cache_request *sent)
{
    return sent->op == KV_OP_READDIR && sent->dir == ROOT_ID;
}

struct meta_cache_request meta_cache_on_request(struct meta_cache *cache, const struct kv_request *request)
{
    const struct kv_op_info *info = kv_op_info(request->op);
    struct meta_cache_request sent = {
        .op = request->op,
        .is_write = info->flags & KV_OP_W && info->options & KV_OPT_LEASE,
        .number = ++cache->last_sent,
        .invalidations = cache->invalidations,
    };
    if (request->op == KV_OP_READDIR) {
        sent.dir = request->inode.id;
        sent.cookie = request->cookie;
    }
    if (lists_root(&sent)) {
        cache->is_root_listed = true;
        cache->root_readdirs++;
    }
    if (request->op == KV_OP_STAT && request->inode.kind == KV_REF_NAME)
        sent.dir = request->inode.id;
    if (!sent.is_write || !cache->enabled)
        return sent;
    bool removes = request->op == KV_OP_UNLINK || request->op == KV_OP_RMDIR || request->op == KV_OP_RENAME;
    const struct kv_ref *created = removes || request->op == KV_OP_LINK ? &request->target : &request->inode;
    if (removes && request->inode.kind == KV_REF_NAME && !(request->options & KV_OPT_EXCHANGE)) {
        sent.dir = request->inode.id;
        sent.removed = hash_of(cache, request->inode.name);
    }
    if (created->kind == KV_REF_NAME) {
        sent.to_dir = created->id;
        sent.created = hash_of(cache, created->name);
    }
    return sent;
}

/* Returns whether the error guarantees that the server rejected the write and changed nothing. */
static bool is_rejection(int error)
{
    return error == -ENOENT || error == -EEXIST || error == -ENOTEMPTY || error == -ENOTDIR || error == -EISDIR ||
           error == -ENODATA || error == -EINVAL || error == -ESTALE || error == -EACCES;
}

/* Returns whether the directory is leased and its listing shows all names. A link count of 1 marks a directory that is
 * filtered for this user, in which other names fail with EACCES (docs/operating/users.md). */
static bool is_listable(struct meta_cache *cache, uint64_t dir)
{
    return attr_at(cache, dir)->id == dir && attr_at(cache, dir)->nlink != 1;
}

/* Returns whether absent names were looked up repeatedly in this directory. The mount point has a higher threshold,
 * because once it is listed, every new top-level key has to wait for a recall of this mount. */
static bool has_many_misses(struct meta_cache *cache, uint64_t dir)
{
    const struct meta_cache_misses *misses = &cache->misses[mix(dir) & (META_CACHE_MISS_COUNTERS - 1)];
    return misses->dir == dir && misses->count >= (dir == ROOT_ID ? META_CACHE_ROOT_MISSES : 2);
}

static void count_miss(struct meta_cache *cache, uint64_t dir)
{
    struct meta_cache_misses *misses = &cache->misses[mix(dir) & (META_CACHE_MISS_COUNTERS - 1)];
    if (misses->dir != dir)
        *misses = (struct meta_cache_misses){.dir = dir};
    misses->count++;
    if (has_many_misses(cache, dir))
        cache->prefetch_dir = dir;
}

/* Caches one page of a listing. Names are cached only while the directory is leased. A page may overlap the previous
 * one if that did not fit in the kernel's buffer. */
static void apply_page(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply)
{
    struct meta_cache_dir *dir = dir_find(cache, sent->dir);
    if (!dir && sent->cookie < COOKIE_FIRST && is_listable(cache, sent->dir))
        dir = dir_begin(cache, sent->dir, false);
    if (!dir || dir->is_complete || (sent->cookie >= COOKIE_FIRST && sent->cookie > dir->cookie))
        return;
    for (size_t i = 0; i < reply->count; i++)
        if (!dir_add(cache, dir, hash_of(cache, reply->entries[i].name)))
            return;
    if (reply->count)
        dir->cookie = reply->entries[reply->count - 1].cookie;
    dir->is_complete = !reply->count;
    if (reply->count && reply->count < META_CACHE_PAGE && has_many_misses(cache, sent->dir))
        cache->prefetch_dir = sent->dir; /* only an empty page marks the end of the listing */
}

static void apply_write(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply,
                        bool is_newest)
{
    if (!reply->has_post_op || !reply->post_op_attrs) {
        drop_all(cache);
        return;
    }
    for (size_t i = 0; i < reply->post_op_count; i++)
        update_attr(cache, &reply->post_op_attrs[i], is_newest);
    if (sent->removed && is_newest && reply->post_op_count) /* rename(2) between two links to one inode does nothing */
        remove_name(cache, sent->dir, sent->removed);
    if (sent->created)
        add_name(cache, sent->to_dir, sent->created);
    if (sent->op == KV_OP_MKDIR && is_newest && reply->attr.leased && reply->attr.nlink != 1)
        dir_begin(cache, reply->attr.id, true);
}

void meta_cache_on_reply(struct meta_cache *cache, const struct meta_cache_request *sent, const struct kv_reply *reply)
{
    bool is_newest = sent->invalidations == cache->invalidations && sent->number > cache->last_replied;
    cache->last_replied = sent->number > cache->last_replied ? sent->number : cache->last_replied;
    if (lists_root(sent))
        cache->root_readdirs--;
    if (!cache->enabled)
        return;
    if (reply->error) {
        if (sent->op == KV_OP_STAT && sent->dir && reply->error == -ENOENT)
            count_miss(cache, sent->dir);
        if (sent->is_write && !is_rejection(reply->error))
            drop_all(cache); /* the write may have been applied, or may still be */
        return;
    }
    if (sent->op == KV_OP_READDIR && is_newest)
        apply_page(cache, sent, reply);
    if (reply->kind == KV_REPLY_ATTR)
        update_attr(cache, &reply->attr, is_newest);
    for (size_t i = 0; reply->kind == KV_REPLY_ENTRIES && reply->shape == KV_ENTRY_COOKIE_ATTR && i < reply->count; i++)
        update_attr(cache, &reply->entries[i].attr, is_newest);
    if (sent->is_write)
        apply_write(cache, sent, reply, is_newest);
}

bool meta_cache_next_prefetch(struct meta_cache *cache, struct kv_request *ret_request)
{
    uint64_t id = cache->prefetch_dir;
    cache->prefetch_dir = 0;
    if (!cache->enabled || !id || !is_listable(cache, id))
        return false;
    const struct meta_cache_dir *dir = dir_find(cache, id);
    if (dir && (dir->is_complete || (dir->names && dir->names->count >= META_CACHE_LISTED_MAX)))
        return false;
    *ret_request = (struct kv_request){.op = KV_OP_READDIR,
                                       .options = KV_OPT_LIMIT,
                                       .inode = kv_ref_id(id),
                                       .cookie = dir ? dir->cookie : 0,
                                       .limit = META_CACHE_PAGE};
    return true;
}

/* --- queries --- */

const struct kv_attr *meta_cache_attr(struct meta_cache *cache, uint64_t id)
{
    if (!cache->enabled || attr_at(cache, id)->id != id)
        return NULL;
    cache->hits++;
    return attr_at(cache, id);
}

bool meta_cache_has_no_xattrs(struct meta_cache *cache, uint64_t id)
{
    if (!cache->enabled || attr_at(cache, id)->id != id || !attr_at(cache, id)->no_xattrs)
        return false;
    cache->hits++;
    return true;
}

bool meta_cache_is_absent(struct meta_cache *cache, uint64_t id, struct bytes name)
{
    const struct meta_cache_dir *dir = cache->enabled ? dir_find(cache, id) : NULL;
    if (!dir || !dir->is_complete)
        return false;
    uint64_t hash = hash_of(cache, name), *negative = negative_at(cache, id, hash);
    if (hash_set_has(dir->names, hash) || *negative == hash)
        return false;
    *negative = hash;
    cache->hits++;
    return true;
}
