/* Keeps a table of users (users.h) in step with its file.
 *
 * The file's folder is watched by inotify, so a change counts before the next request. What inotify does not see, such
 * as a moved symlink or a change on another host of NFS, is found at each login and by a look each second. A file that
 * is missing or wrong leaves the table as it is, with a line in the log.
 *
 * A file that is rewritten in place is empty or cut off for a moment, and `read=/srv` must not be taken for `read=/`.
 * So it counts when its writer has closed it. One that does not end with a line end counts only when it has stayed the
 * same for a while, since inotify may not know of the writer.
 */
#ifndef KV_AUTH_USERS_FILE_H
#define KV_AUTH_USERS_FILE_H

#include "kvcore/auth/users.h"
#include "kvcore/base/errmsg.h"

#include <uv.h>

struct users_file;

/* There is a new table. The one before is freed after the call. */
typedef void users_file_on_change(void *owner, const struct users *users);

/* Reads the file; on_change is not called for that. Negative with a sentence in `errmsg`. */
int users_file_new(uv_loop_t *loop, const char *path, users_file_on_change *on_change, void *owner,
                   struct users_file **ret_file, struct errmsg *errmsg);

/* The table stays until the loop has turned. Accepts NULL. */
void users_file_free(struct users_file *file);

/* Borrowed until the next on_change has returned. NULL if `file` is. */
const struct users *users_file_table(const struct users_file *file);

/* Why the table is not that of the file as it is now. "": it is, or `file` is NULL. */
const char *users_file_complaint(const struct users_file *file);

/* Reads the file again now, if it has changed. */
void users_file_look(struct users_file *file);

#endif
