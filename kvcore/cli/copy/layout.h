/* The layout of a cluster in a dump: its spread directories, and the shard of each slot. With the same layout, each
 * shard of a new cluster receives what one shard of the old cluster held, so the data fits and hard links stay links.
 * "Dump" in docs/dev/formats.md describes the text.
 */
#ifndef KV_CLI_COPY_LAYOUT_H
#define KV_CLI_COPY_LAYOUT_H

#include "kvcore/cli/common/cli.h"

enum { LAYOUT_TEXT_BYTES_MAX = 1 << 20 };

struct layout {
    uint32_t shard_count;   /* 0 if the dump has no layout */
    uint16_t owners[SLOTS]; /* positions in the list of shards, from 0 */
    uint32_t dir_count;
    struct layout_dir {
        const char *key;
        uint32_t first; /* the start of its range of slots */
    } dirs[SPREAD_DIRS_MAX];
};

/* Returns the text, which the caller frees. It is empty if `map` is NULL or not that of a cluster. Unless `viewer` is
 * NULL, omits the directories that are hidden from its user. */
char *layout_format(const struct slot_map *map, struct cli *viewer);

/* Fills a zeroed layout, which borrows and modifies `text`. Returns false if the text is invalid. */
bool layout_parse(struct layout *layout, char *text);

/* Creates and spreads the directories in the cluster that has this map, except those that already have entries. With
 * `assigns_slots` and the same number of shards, also migrates the slots. Does nothing outside a cluster. Returns false
 * after a warning if it could not finish. */
bool layout_restore(const struct layout *layout, struct cli *cli, const struct slot_map *map, bool assigns_slots);

#endif
