#include "kvcore/tree/dir_layout.h"

#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <ctype.h>
#include <stdlib.h>
#include <sys/param.h>

enum {
    SAMPLES = 16,      /* files that stand for a directory, each for the same share of its bytes */
    NAMES_MAX = 1024,  /* of one directory that are examined; they are in hash order, and so a random sample */
    SIBLINGS_MIN = 8,  /* fewer buckets or hashes are no cache */
    HASH_DIGITS = 16,  /* a hash has this many hexadecimal digits in a row, */
    HASH_CHANGES = 5,  /* or this many changes between digits and letters, or from lower to upper case */
    ADDITIONS_MIN = 7, /* of a directory that keeps growing; half of the cache is written in at most six */
};

/* Each of these lists or describes the files around it, in a repository, an image, a package, an environment, a web
 * site or a table of data. */
static const char *const manifests[] = {".git",          "refs",       "index.json", "manifest.json", "package.json",
                                        ".modules.yaml", "Cargo.toml", "go.mod",     "__init__.py",   "pyvenv.cfg",
                                        "index.html",    "_SUCCESS",   "_delta_log"};

/* --- names --- */

/* Returns whether the name looks like a hash or a random key, such as `9e107d9d372bb682.zst` or `sess_k3j9x0q2m7`.
 * Only the part before the first dot counts, because a bundler's `main.HASH.css` belongs to a package. */
static bool is_hash(const struct dentry *name)
{
    const unsigned char *text = (const unsigned char *)name->name;
    unsigned digits = 0, changes = 0;
    for (size_t i = 0; i < name->name_len && text[i] != '.'; i++) {
        if (i > 0 && isalnum(text[i - 1]) && isalnum(text[i]))
            changes += !isdigit(text[i - 1]) != !isdigit(text[i]) || (islower(text[i - 1]) && isupper(text[i]));
        else if (!isalnum(text[i]) && digits < HASH_DIGITS / 2)
            changes /= 2; /* separators are rare in a hash, and frequent in `HG002_S1_L001_R1` */

        if (text[i] != '-') /* as in a UUID */
            digits = isxdigit(text[i]) ? digits + 1 : 0;

        /* Decimal digits alone may number a log's segments. But Nx names its result directories by decimal hashes, so a
         * directory's name counts if it does not start with 0. */
        bool is_counter = changes < 2 && (text[0] == '0' || !inode_is_dir(dentry_inode(name)));
        bool is_words = changes * 5 <= i; /* such as `AbstractSingletonProxyFactoryBeanTest` */
        if ((changes >= HASH_CHANGES && !is_words) || (digits >= HASH_DIGITS && !is_counter))
            return true;
    }
    return false;
}

/* Bundlers and table formats name files by hashes, but need them all. */
static bool is_script_or_table(const struct dentry *name)
{
    const char *dot = memrchr(name->name, '.', name->name_len);
    const struct bytes type = dot ? bytes_make(dot, (size_t)(name->name + name->name_len - dot)) : bytes_of("");
    return bytes_equal(type, bytes_of(".js")) || bytes_equal(type, bytes_of(".parquet"));
}

/* Files and the children of `lib` do not count, because a program's libraries have versions too. */
static bool is_versioned_dir(const struct dentry *name)
{
    const unsigned char *text = (const unsigned char *)name->name;
    bool is_library = bytes_equal(dentry_name(inode_dir_dentry(name->dir)), bytes_of("lib"));
    for (size_t i = 2; i < name->name_len && inode_is_dir(dentry_inode(name)) && !is_library; i++)
        if (isdigit(text[i - 2]) && text[i - 1] == '.' && isdigit(text[i]))
            return true;
    return false;
}

static bool has_bucket_name(const struct dentry *name)
{
    return name && name->name_len <= 2 && isxdigit((unsigned char)name->name[0]) &&
           isxdigit((unsigned char)name->name[name->name_len - 1]) && inode_is_dir(dentry_inode(name));
}

static bool has_buckets(const struct inode *dir)
{
    unsigned subdirs = 0, buckets = 0;
    bool has_letter = false; /* without one at the start, they may be numbered packages, or terminfo's ASCII codes */
    const struct dentry *name = NULL;
    for (int left = NAMES_MAX; left > 0 && (name = dir_next(inode_dir(dir), name)); left--) {
        subdirs += inode_is_dir(dentry_inode(name));
        buckets += has_bucket_name(name);
        has_letter |= has_bucket_name(name) && isalpha((unsigned char)name->name[0]);
    }
    return has_letter && buckets >= SIBLINGS_MIN && buckets * 4 >= subdirs * 3;
}

/* The inner levels of a cache can have very few buckets, so the outer ones count for them. */
static bool is_bucket(const struct dentry *name)
{
    for (int left = ENTRY_DEPTH_MAX; left > 0 && has_bucket_name(name); left--, name = inode_dir_dentry(name->dir))
        if (has_buckets(name->dir))
            return true;
    return false;
}

static bool has_manifest(const struct inode *dir)
{
    for (size_t i = 0; i < sizeof manifests / sizeof *manifests; i++)
        if (dir_find(inode_dir(dir), bytes_of(manifests[i])))
            return true;
    return false;
}

/* --- samples --- */

/* Returns the name that holds the byte at *position, which is a fraction of the directory's bytes. Sets *position to
 * the fraction of that name's bytes. The directory must not be empty. */
static const struct dentry *find_name_at(const struct tree *tree, const struct inode *dir, double *position)
{
    const struct dentry *name = NULL;
    double total = 0;
    for (int left = NAMES_MAX; left > 0 && (name = dir_next(inode_dir(dir), name)); left--)
        total += (double)file_counts_subtree_bytes(tree, dentry_inode(name));

    double offset = MIN(*position * total, total - 1), bytes;
    for (name = dir_next(inode_dir(dir), NULL);
         (bytes = (double)file_counts_subtree_bytes(tree, dentry_inode(name))) <= offset;
         name = dir_next(inode_dir(dir), name))
        offset -= bytes;
    *position = offset / bytes;
    return name;
}

static const struct dentry *find_sample(const struct tree *tree, const struct inode *dir, unsigned sample)
{
    double position = (sample + 0.5) / SAMPLES;
    for (int depth = 1;; depth++) {
        const struct dentry *name = find_name_at(tree, dir, &position);
        dir = dentry_inode(name);
        if (depth == ENTRY_DEPTH_MAX || !inode_is_dir(dir) || !dir_count(inode_dir(dir)))
            return name;
    }
}

/* Returns whether `name`, which is below `top`, looks like an independent item of a cache: a bucket, a versioned
 * directory or a hash (dir_layout.h). `is_large` describes `top`. The caller checks for manifests. */
static bool is_item(const struct tree *tree, const struct dentry *name, const struct inode *top, bool is_large)
{
    if (is_bucket(name))
        return true;

    /* A cache has many items, so a name with over a quarter of the bytes is not an item. */
    if (file_counts_subtree_bytes(tree, dentry_inode(name)) > file_counts_bytes(tree, top) / 4)
        return false; /* such as `python3.11` in an environment */

    /* Packages contain versioned directories too, so these are items only if `top` is large and unpublished. */
    if (is_large && is_versioned_dir(name) && !(dir_policy_flags(top) & DIR_PUBLISHED))
        return true;

    /* A small directory is an item itself if a hash names it, or if a setting declares it a package. */
    if (!is_large &&
        (is_hash(inode_dir_dentry(top)) || dir_policy_is_below_evict(tree, top) || is_script_or_table(name)))
        return false;
    return is_hash(name) && dir_count(inode_dir(name->dir)) >= SIBLINGS_MIN;
}

static bool has_items(const struct tree *tree, const struct inode *top, bool is_large)
{
    for (unsigned sample = 0, others = 0; sample < SAMPLES; sample++) {
        bool is_in_item = false;
        for (const struct dentry *name = find_sample(tree, top, sample); dentry_inode(name) != top;
             name = inode_dir_dentry(name->dir))
            is_in_item = (is_in_item || is_item(tree, name, top, is_large)) && !has_manifest(name->dir);

        if (!is_in_item && ++others > SAMPLES / 4)
            return false;
    }
    return true;
}

/* The start of a period separates two additions too, unless `recent` is NULL. */
static bool is_same_addition(int64_t one_ns, int64_t other_ns, const struct evict_recent *recent)
{
    for (size_t i = 0; recent && i < EVICT_RECENT_PERIODS; i++)
        if ((one_ns < recent->start_ns[i]) != (other_ns < recent->start_ns[i]))
            return false;
    return llabs(one_ns - other_ns) < ADDITION_SECONDS * 1000000000ll;
}

static bool keeps_growing(const struct tree *tree, const struct inode *dir, const struct evict_recent *recent)
{
    int64_t additions_ns[ADDITIONS_MIN];
    size_t count = 0;
    for (unsigned sample = 0; sample < SAMPLES && count < ADDITIONS_MIN; sample++) {
        int64_t born_ns = inode_btime_ns(dentry_inode(find_sample(tree, dir, sample)));
        size_t at = 0;
        while (at < count && !is_same_addition(additions_ns[at], born_ns, recent))
            at++;
        if (at == count)
            additions_ns[count++] = born_ns;
    }
    return count == ADDITIONS_MIN;
}

/* --- the decision --- */

bool dir_layout_is_large(const struct tree *tree, const struct inode *dir, const struct entry_cache *cache)
{
    return file_counts_bytes(tree, dir) > cache->capacity / ENTRY_SHARE;
}

/* Returns LAYOUT_PACKAGE if the directory must be evicted whole, and otherwise the reason for evicting its contents
 * separately. A manifest or DIR_PUBLISHED indicates a package, and so raises the size from which a reason applies.
 * docs/reference/eviction.md has the table of these sizes. */
static enum dir_layout determine(const struct tree *tree, const struct inode *dir, const struct entry_cache *cache,
                                 bool is_large)
{
    bool is_known_package = dir_policy_flags(dir) & DIR_PUBLISHED || has_manifest(dir);
    if (!dir_count(inode_dir(dir)) || (is_known_package && !is_large))
        return LAYOUT_PACKAGE;

    if (!is_known_package && is_bucket(inode_dir_dentry(dir)))
        return LAYOUT_BUCKET;
    if (has_items(tree, dir, is_large))
        return LAYOUT_ITEMS;

    uint64_t bytes = file_counts_bytes(tree, dir);
    if (!(dir_policy_flags(dir) & DIR_PUBLISHED) && bytes > cache->capacity / 4 * 3 && is_known_package)
        return LAYOUT_OVERSIZED; /* a tool's cache can have a stray `index.html` */

    /* A known package may fill most of the cache at once, and so span many periods. So the start of a period does not
     * count as a new addition. */
    if (is_known_package)
        return bytes > cache->capacity / 2 && keeps_growing(tree, dir, NULL) ? LAYOUT_GROWING : LAYOUT_PACKAGE;

    if (is_large && keeps_growing(tree, dir, cache->recent))
        return LAYOUT_GROWING;
    if (bytes > cache->capacity / 2)
        return LAYOUT_OVERSIZED;

    /* A bucket with a decimal number looks like a numbered package, until it keeps gaining plain files. */
    bool may_be_bucket = has_bucket_name(inode_dir_dentry(dir)) && inode_nlink(dir) == 2;
    return may_be_bucket && keeps_growing(tree, dir, cache->recent) ? LAYOUT_BUCKET : LAYOUT_PACKAGE;
}

enum dir_layout dir_layout_update(struct tree *tree, const struct inode *dir, const struct entry_cache *cache)
{
    /* A small package is examined only once, and a bucket remains one when eviction has removed its siblings. */
    struct dir_part *part = inode_dir_part(dir);
    bool is_large = dir_layout_is_large(tree, dir, cache); /* this applies pending changes to is_unchanged */
    if (part->is_unchanged && !is_large && (part->layout == LAYOUT_PACKAGE || part->layout == LAYOUT_BUCKET))
        return part->layout;

    bool was_cache = dir_layout_is_cache(dir);
    part->layout = determine(tree, dir, cache, is_large);
    part->is_unchanged = true;
    if (dir_layout_is_cache(dir) != was_cache)
        dir_path_forget(tree, dir);
    return part->layout;
}
