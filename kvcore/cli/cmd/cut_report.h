/* Lists the keys modified by the records in a cut-*.aof file, which holds the tail that a replica has truncated from
 * its log.
 *
 * Records identify an inode by its id, and a name by its directory's id. Keys are reconstructed from the names in the
 * file itself, and otherwise from the store's current tree. A directory that neither contains is shown as "?".
 */
#ifndef KV_CLI_CMD_CUT_REPORT_H
#define KV_CLI_CMD_CUT_REPORT_H

#include "kvcore/os/disk.h"
#include "kvcore/tree/tree.h"

struct cut_change {
    const char *action; /* "made", "written", "attributes", "renamed", "removed" */
    struct bytes key;
    struct bytes to; /* the new key after a rename; otherwise empty */
};

/* Calls on_change once for each distinct change, in order of first occurrence. `tree` may be NULL. Stops silently at
 * the first corruption, which check_file reports. Returns -errno or -ENOMEM on failure. */
int cut_report_read(struct disk *disk, const char *name, const struct tree *tree,
                    void (*on_change)(void *user, const struct cut_change *change), void *user);

#endif
