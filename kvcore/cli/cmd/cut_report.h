/* Tells which keys the records in a file have changed that was cut off a log (kvcore/persist/recovery/cut.h).
 *
 * A record names a node by its id, and a name by its directory's id. The keys come from what the file itself says, and
 * else from a tree: the store as it is now. Where neither knows a directory, its key is "?".
 */
#ifndef KV_CLI_CMD_CUT_REPORT_H
#define KV_CLI_CMD_CUT_REPORT_H

#include "kvcore/os/disk.h"
#include "kvcore/tree/tree.h"

struct cut_change {
    const char *what; /* "made", "written", "attributes", "renamed", "removed" */
    struct bytes key;
    struct bytes to; /* the new key, if it was renamed */
};

/* Calls on_change for each change of a key, once however often it happened, in the order in which it happened first.
 * `tree` may be NULL. Ends at the first damage, which check_file tells. -errno, -ENOMEM. */
int cut_changes_read(struct disk *disk, const char *name, const struct tree *tree,
                     void (*on_change)(void *user, const struct cut_change *change), void *user);

#endif
