#include "kvcore/tree/ghosts.h"

#include "kvcore/containers/key.h"

#include <sys/param.h>
#include <xxhash.h>

enum {
    WINDOW_TURNOVERS = 2,
    WINDOW_MIN = 1024,
    SAMPLES_MIN = 32,
    SAMPLES_MAX = 512, /* both counts are then halved, so that the result follows the workload */
};

/* A key's hash is a polynomial in the hashes of its components, so it can be computed from either end. */
#define HASH_BASE 0x9e3779b97f4a7c15ull

static uint64_t append_name(uint64_t hash, struct bytes name)
{
    return hash * HASH_BASE + XXH3_64bits(name.data, name.len);
}

static uint64_t hash_key(const struct dentry *name)
{
    uint64_t hash = 0;
    for (uint64_t factor = 1; name && name->dir; name = inode_dir_dentry(name->dir), factor *= HASH_BASE)
        hash += factor * append_name(0, dentry_name(name));
    return hash;
}

/* Returns for how many evictions a ghost is recent. */
static uint64_t window_of(const struct tree *tree) { return MAX(WINDOW_TURNOVERS * tree->inode_count, WINDOW_MIN); }

static uint32_t tag_of(uint64_t hash) { return (uint32_t)(hash / GHOSTS_MAX) | 1; }

/* Samples so few keys that the recent ghosts fill half of the table. */
static bool is_sampled(const struct tree *tree, uint64_t hash)
{
    return (hash >> 32) * window_of(tree) >> 32 < GHOSTS_MAX / 2;
}

void ghosts_add(struct ghosts *ghosts, const struct tree *tree, const struct inode *victim, uint64_t inodes)
{
    ghosts->evicted += inodes;
    if (inode_is_dir(victim) && inodes == 1) /* an empty directory returns with any new key below it */
        return;
    uint64_t hash = hash_key(inode_first_dentry(victim));
    if (!is_sampled(tree, hash))
        return;
    ghosts->table[hash % GHOSTS_MAX] = (struct ghost){tag_of(hash), (uint32_t)ghosts->evicted};
    if (++ghosts->sampled == SAMPLES_MAX) {
        ghosts->sampled /= 2;
        ghosts->missed /= 2;
    }
}

static bool take_ghost(struct ghosts *ghosts, const struct tree *tree, uint64_t hash)
{
    struct ghost *ghost = &ghosts->table[hash % GHOSTS_MAX];
    if (!is_sampled(tree, hash) || ghost->tag != tag_of(hash))
        return false;
    ghost->tag = 0;
    ghosts->missed += (uint32_t)ghosts->evicted - ghost->evicted <= window_of(tree);
    return true;
}

/* Any missing component of the key may have been a unit. */
void ghosts_record_miss(struct ghosts *ghosts, const struct tree *tree, const struct lookup_result *lookup)
{
    struct bytes name = lookup->name, rest = lookup->rest;
    if (!ghosts->sampled)
        return;
    uint64_t hash = append_name(hash_key(inode_dir_dentry(lookup->dir)), name);
    while (!take_ghost(ghosts, tree, hash) && rest.len && key_next(&rest, &name))
        hash = append_name(hash, name);
}

unsigned ghosts_missed_percent(const struct ghosts *ghosts)
{
    return ghosts->sampled < SAMPLES_MIN ? 0 : 100 * MIN(ghosts->missed, ghosts->sampled) / ghosts->sampled;
}
