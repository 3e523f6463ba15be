/* Removes the files that a killed process was writing in a data directory. Such a file is called `.tmp` until it is
 * complete and synced, and nothing ever reads it. */
#ifndef KV_PERSIST_RECOVERY_TEMP_FILES_H
#define KV_PERSIST_RECOVERY_TEMP_FILES_H

#include "kvcore/os/disk.h"

/* Removes those whose names begin with `prefix`, for example "snapshot-"; "": all kinds. Nobody may be writing one of
 * them. A file that cannot be removed stays until the next call. */
void leftovers_remove(struct disk *disk, const char *prefix);

#endif
