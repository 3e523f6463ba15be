/* The file that keeps the buffered changes which a mount could not write back. It is a sequence of
 * MessagePack-RPC requests; see kvfs(8), WRITE-BACK.
 */
#ifndef KV_FSD_WRITEBACK_RECOVERY_FILE_H
#define KV_FSD_WRITEBACK_RECOVERY_FILE_H

#include "kvcore/rpc/request.h"

#include <limits.h>
#include <sys/types.h>
#include <uv.h>

enum { RECOVERY_FILE_FULL_BYTES = 1 << 30 };

/* A zeroed struct is valid. A request creates a file if there is none, or if the operator has removed it. */
struct recovery_file {
    const char *mountpoint; /* borrowed; NULL or empty if unknown */
    unsigned sync_count;    /* the closed files that are still being synced */
    bool is_open;
    int fd;
    off_t size;
    char path[PATH_MAX];
};

/* Creates an empty file with a new name. Returns its descriptor, or -errno. */
int recovery_file_create(char ret_path[PATH_MAX]);
/* Syncs such a file in the thread pool, and logs any error. The loop does not end before that. */
void recovery_file_sync(uv_loop_t *loop, const char *path);

/* Appends the whole request, or appends nothing and returns -errno. */
int recovery_file_append(struct recovery_file *file, uint32_t number, const struct kv_request *request);
/* Returns whether the caller must stop buffering changes. A full file still accepts those that are already buffered. */
bool recovery_file_is_full(struct recovery_file *file);
/* Closes the file and starts syncing it, if there is one. `file` must stay valid until the sync ends. */
void recovery_file_close(struct recovery_file *file, uv_loop_t *loop);

#endif
