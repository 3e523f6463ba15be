/* .kvfs/watch/KEY: a file that grows by a line for each change of the key and of what is below it, for `tail -f`.
 *
 *   tail -f mnt/.kvfs/watch/jobs | while read -r index event key; do ...; done
 *
 * A file name cannot contain '/', so the key `a/b` is a%2Fb here, '%' is %25, and the whole store is %2F. Such a file
 * begins, empty, at its first lookup. It ends when the kernel forgets it, soon after the last program has closed it. In
 * between it asks the store for news as `kv watch` does. Other mounts do not see the file, and a file that no program
 * has open costs no requests. Only the user who has mounted may read these files, and root: a watch tells the names in
 * all directories, whoever may list those.
 *
 * BOUNDS. At CONTROL_WATCH_BYTES_MAX the file begins anew, with a line "INDEX gone KEY": tail says that the file was
 * cut, and goes on. A reader that had not read everything has missed some changes. So has every reader if such a line
 * stands in the middle of the file: there the store had forgotten the changes after that index.
 *
 * SIZE. On an embedded store the kernel drops no pages by itself when a file grows, and keeps the last page as it was.
 * So the size that the kernel is told grows only when it has dropped its pages (control_watch_on_notified). A read
 * returns all the text there is at any time.
 */
#ifndef KV_FSD_REQUEST_CONTROL_WATCH_H
#define KV_FSD_REQUEST_CONTROL_WATCH_H

#include "kvcore/rpc/backend.h"

#include <sys/types.h>

enum { CONTROL_WATCHES_MAX = 64, CONTROL_WATCH_BYTES_MAX = 1 << 20 };

struct fs;
struct control_watch;

struct control_watches {
    struct control_watch *files[CONTROL_WATCHES_MAX];
};

/* What the kernel is told of one watch file. */
struct control_watch_file {
    struct bytes text;
    size_t size; /* that the kernel is told, at most text.len */
    int64_t time_ns;
};

/* The number of the watch file with this name. -ENOENT: there is none (any more), so begin one with
 * control_watch_new. */
int control_watch_find(struct fs *fs, const char *name);
/* Makes a watch file and returns its number. It knows nothing yet: see control_watch_first_request. -ENFILE,
 * -ENOMEM. */
int control_watch_new(struct fs *fs, const char *name);
/* The name that control_watch_new was given. */
const char *control_watch_name(struct fs *fs, int number);
/* The request that asks the store, once, at which index the file begins. Borrowed until the next call. */
const struct kv_request *control_watch_first_request(struct fs *fs, int number);
/* Takes the answer to that request, and begins to follow the store's changes. Not for an error: call
 * control_watch_forget then. */
void control_watch_begin(struct fs *fs, int number, const struct kv_reply *reply);

void control_watch_add_lookup(struct fs *fs, int number); /* counts one more lookup */
void control_watch_forget(struct fs *fs, int number, uint64_t lookups);

/* False: there is no such file. */
bool control_watch_get(struct fs *fs, uint64_t number, struct control_watch_file *ret_file);

/* The kernel has dropped everything that it was told to drop. */
void control_watch_on_notified(struct fs *fs);

/* No call to the store may be under way any more. */
void control_watch_close(struct control_watches *watches);

#endif
