/* Removes empty transient directories (DIR_TRANSIENT in dir_policy.h). A Redis client does not know that its keys
 * create directories, and so never removes them.
 *
 * A Redis command that empties such a directory removes it at once if the store has no mounts. In all other cases the
 * expiry timer does, usually within a second. The delay lets the mounts report whether a program has the
 * directory open or as its working directory (open_inodes.h). It also lets `kv rm -r` remove the directory itself.
 *
 * If only the file "@value" remains (redis/key.c), the timer replaces the directory with that file. No command does so
 * at once, because the file would then move twice for each use of a lock such as `key/lock`.
 *
 * A directory stays while it is in use, locked or migrating. It stays permanently if it is spread, or once a client
 * has renamed it or set its mode, its owner or an xattr (exec_make_permanent). It also does once a mount has removed
 * its last entry other than "@value", because programs expect unlink(2) and rename(2) to leave the directory.
 */
#ifndef KV_STORE_EXEC_TRANSIENT_DIRS_H
#define KV_STORE_EXEC_TRANSIENT_DIRS_H

#include "kvcore/store/exec/exec.h"

/* Call this when a Redis command has removed an entry of `dir`. May free `dir` and its ancestors. */
void transient_dirs_prune(struct exec *exec, struct inode *dir);
/* Call this when a mount has removed an entry of the directory. */
void transient_dirs_keep_if_emptied(struct exec *exec, uint64_t dir_id);

/* Examines up to about `max` empty transient directories, and returns their number. Call this periodically while
 * tree->empty_transient has entries. */
size_t transient_dirs_sweep(struct store *store, size_t max);

#endif
