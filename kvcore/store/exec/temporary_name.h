/* Names that a file has only between two effects of one record. Internal to the store. */
#ifndef KV_STORE_EXEC_TEMPORARY_NAME_H
#define KV_STORE_EXEC_TEMPORARY_NAME_H

#include "kvcore/store/exec/exec.h"

enum { TEMPORARY_NAME_BYTES = 32 };

/* Returns whether exactly one of the two names is in the slots that this shard is sending to another. */
bool exec_crosses_migration(const struct exec *exec, const struct inode *dir, struct bytes name,
                            const struct inode *to_dir, struct bytes to_name);

/* Returns an unused name beside `name`. During a slot migration both are on the same side of it, because the file may
 * have hard links, and may be too large to be sent again. */
struct bytes temporary_name_choose(const struct exec *exec, const struct inode *dir, struct bytes name,
                                   char space[TEMPORARY_NAME_BYTES]);

/* Renames a file to or from a temporary name. The file keeps its times and version. No user's access is revoked, so the
 * final name must give at least the permissions of the original one. */
int temporary_name_move(struct exec *exec, uint64_t dir, struct bytes name, uint64_t to_dir, struct bytes to_name);

#endif
