/* Relates the steps of replay_queue.h to the names that the kernel has, which may be older or newer than a step.
 *
 * A watch pins its inode, so only an inode that the kernel has can have watchers. The mount's records of dentries give
 * the path of such a directory without a request, whatever has been renamed since the event.
 */
#ifndef KV_FSD_NOTIFY_REPLAY_NAMES_H
#define KV_FSD_NOTIFY_REPLAY_NAMES_H

#include "fsd/notify/replay_queue.h"
#include "fsd/state/fs.h"

typedef char replay_path_text[KEY_BYTES_MAX + NAME_BYTES_MAX + 2];

/* Returns the inode's last known path, whose `data` is NULL if there is none. */
struct bytes replay_names_find_path(const struct fs *fs, uint64_t id, replay_path_text out);

/* Gives the step the paths that the kernel has for its directories, which borrow `texts`. Returns false if no program
 * can be watching. */
bool replay_names_locate(const struct fs *fs, struct replay_target *target, replay_path_text texts[REPLAY_NAMES]);

/* Replaces `mounted` by the names on the paths of nested mounts, in all mount namespaces. Reads /proc. */
void replay_names_scan_mounts(const struct fs *fs, struct hash_set **mounted);
/* Returns whether the last name of the path is among those. */
bool replay_names_is_mounted(const struct hash_set *mounted, struct bytes path);
/* Returns whether a lookup may drop the kernel's dentry of the step's name in the directory `dir`. */
bool replay_names_may_drop(const struct fs *fs, const struct replay_target *target, enum replay_name name, uint64_t dir,
                           const struct hash_set *mounted);

/* Returns whether the events may not show the name's last change after this step, so that the store must. */
bool replay_names_needs_check(const struct fs *fs, const struct replay_target *target, enum replay_name name);

#endif
