/* Removes the temporary files that a killed process has left in a data directory. A file keeps the suffix `.tmp` until
 * it is complete and synced, and is never read under that name.
 */
#ifndef KV_PERSIST_RECOVERY_TEMP_FILES_H
#define KV_PERSIST_RECOVERY_TEMP_FILES_H

#include "kvcore/os/disk.h"

/* Removes the temporary files whose names start with `prefix`, for example "snapshot-", or all of them if it is "".
 * None of them may be in use. A file that cannot be removed stays until the next call. */
void temp_files_remove(struct disk *disk, const char *prefix);

#endif
