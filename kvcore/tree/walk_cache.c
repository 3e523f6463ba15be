#include "kvcore/tree/walk_cache.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"

#include <stdlib.h>

enum {
    INDEX_BITS = 14,
    KEY_CHUNK_BYTES = NAME_BYTES_MAX + 1,
    TEXT_BYTES_MIN = 32, /* walking a shorter text is faster than a cache lookup */
};

struct walk_cache_entry {
    uint64_t generation;
    uint64_t from, to;  /* directory ids, which unlike inode pointers stay valid */
    uint64_t link;      /* id of the symlink whose target is the text, or 0 if the text is `chunk` */
    struct bytes chunk; /* points into a key */
    size_t skipped_bytes;
};

void walk_cache_close(struct walk_cache *cache)
{
    free(cache->entries);
    cache->entries = NULL;
}

void walk_cache_reset(struct walk_cache *cache, const struct slot_set *slots, int64_t now_ns)
{
    cache->generation++;
    cache->slots = slots;
    cache->now_ns = now_ns;
}

/* Returns the directory that one component leads to, or NULL if the component must be left to the full walk. */
static struct inode *step(const struct walk_cache *cache, const struct tree *tree, struct inode *dir, struct bytes name)
{
    if (name.len == 0 || bytes_equal(name, bytes_of(".")))
        return dir;

    /* ".." in the root leaves the store, which the full walk reports as -EXDEV. */
    if (bytes_equal(name, bytes_of("..")))
        return dir == tree->root ? NULL : inode_dir_dentry(dir)->dir;

    /* The cache stores no errors or redirects, so the full walk must reach the component that causes one. */
    if (name.len > NAME_BYTES_MAX || (cache->slots && tree_is_outside(tree, cache->slots, dir, name)))
        return NULL;

    struct inode *inode = tree_lookup(dir, name);
    return inode && inode_is_dir(inode) && !inode_has_expired(inode, cache->now_ns) ? inode : NULL;
}

/* Advances *dir over leading components of `text`, but never over the last. Returns the number of bytes skipped, which
 * may be 0. `link` is the id of the symlink whose target is `text`, or 0 if `text` is a chunk of a key. */
static size_t skip(struct walk_cache *cache, const struct tree *tree, uint64_t link, struct bytes text,
                   struct inode **dir)
{
    if (text.len < TEXT_BYTES_MIN)
        return 0;
    if (!cache->entries)
        cache->entries = calloc(1u << INDEX_BITS, sizeof *cache->entries);
    if (!cache->entries)
        return 0; /* the full walk gives the same result */

    /* A symlink's target never changes, so its id stands for the text, which need not be hashed or compared. */
    const uint64_t golden_ratio = 0x9e3779b97f4a7c15, from = (*dir)->id;
    uint64_t hash = (from * golden_ratio + (link ? link : crc32c(0, text.data, text.len))) * golden_ratio;
    struct walk_cache_entry *entry = &cache->entries[hash >> (64 - INDEX_BITS)];
    liveness_report(text.len);

    bool matches = entry->generation == cache->generation && entry->from == from && entry->link == link &&
                   (link || bytes_equal(entry->chunk, text));
    struct inode *to = matches ? tree_find(tree, entry->to) : NULL;
    if (to) {
        *dir = to;
        return entry->skipped_bytes;
    }

    /* The last component is left to the full walk, which produces the result from it. */
    cache->misses++;
    *entry = (struct walk_cache_entry){.generation = cache->generation, .from = from, .link = link, .chunk = text};
    struct bytes rest = text, name;
    for (struct inode *next; key_next(&rest, &name) && rest.len && (next = step(cache, tree, *dir, name)); *dir = next)
        entry->skipped_bytes = text.len - rest.len;
    entry->to = (*dir)->id;
    return entry->skipped_bytes;
}

void walk_cache_skip_key(struct walk_cache *cache, const struct tree *tree, struct bytes key, struct inode **dir,
                         struct bytes *rest)
{
    for (size_t skipped = 1; skipped && rest->len > TEXT_BYTES_MIN;) {
        /* A chunk ends with '/', so keys that differ only in their last component share all chunks. */
        const char *start = key.data + key.len - rest->len;
        const char *slash = memrchr(start, '/', rest->len < KEY_CHUNK_BYTES ? rest->len : KEY_CHUNK_BYTES);
        skipped = slash ? skip(cache, tree, 0, bytes_make(start, (size_t)(slash + 1 - start)), dir) : 0;
        *rest = bytes_make(rest->data + skipped, rest->len - skipped);
    }
}

void walk_cache_skip_target(struct walk_cache *cache, const struct tree *tree, const struct inode *link,
                            struct inode **dir, struct bytes *rest)
{
    size_t skipped = skip(cache, tree, link->id, *rest, dir);
    *rest = bytes_make(rest->data + skipped, rest->len - skipped);
}
