/* The file that keeps the buffered changes which a stopping mount could not write back. It is a sequence of
 * MessagePack-RPC requests; see kvfs(8), WRITE-BACK.
 */
#ifndef KV_FSD_REQUEST_RECOVERY_FILE_H
#define KV_FSD_REQUEST_RECOVERY_FILE_H

#include "kvcore/rpc/request.h"

#include <limits.h>
#include <stdio.h>

/* A zeroed struct is valid. The first request creates the file. */
struct recovery_file {
    FILE *stream;
    char path[PATH_MAX];
    int error; /* the first failure, after which nothing is appended */
};

/* Creates an empty file with a new name. Returns its descriptor, or -errno. */
int recovery_file_create(char ret_path[PATH_MAX]);

/* A failure is logged, and recorded in file->error. */
void recovery_file_append(struct recovery_file *file, uint32_t number, const struct kv_request *request);
/* Syncs and closes the file, if there is one. */
void recovery_file_close(struct recovery_file *file);

#endif
