/* Loads a users file (users.h) and reloads it when it changes.
 *
 * The file's directory is watched with inotify, so a change takes effect before the next request. Changes that inotify
 * misses, such as a repointed symlink or a write from another NFS client, are detected at each login and by polling
 * once per second. If the file is missing or invalid, the error is logged and the previous table stays in use.
 *
 * A file that is rewritten in place is briefly empty or truncated, and `read=/srv` must not be read as `read=/`. A
 * change therefore takes effect only when the writer has closed the file. Because inotify may miss the writer, a file
 * without a final newline must also stay unchanged for a short time.
 */
#ifndef KV_AUTH_USERS_FILE_H
#define KV_AUTH_USERS_FILE_H

#include "kvcore/auth/users.h"
#include "kvcore/base/errmsg.h"

#include <uv.h>

struct users_file;

/* Called with each new table. The previous table is freed after the call. */
typedef void users_file_on_change(void *owner, const struct users *users);

/* Loads the file, without calling on_change. Returns a negative code and fills `errmsg` on failure. */
int users_file_new(uv_loop_t *loop, const char *path, users_file_on_change *on_change, void *owner,
                   struct users_file **ret_file, struct errmsg *errmsg);

/* Stops watching the file. The table stays valid until the loop has closed the handles. Accepts NULL. */
void users_file_free(struct users_file *file);

/* Returns the current table, which is valid until the next on_change has returned. Returns NULL if `file` is NULL. */
const struct users *users_file_table(const struct users_file *file);

/* Returns the error of the last reload, or "" if it succeeded or `file` is NULL. */
const char *users_file_error(const struct users_file *file);

/* Reloads the file immediately if it has changed. */
void users_file_check(struct users_file *file);

#endif
