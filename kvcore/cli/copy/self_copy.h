/* Recognizes a copy between a store and a mount of the same store. Without this check, the copy would find itself, copy
 * that too, and so on. */
#ifndef KV_CLI_COPY_SELF_COPY_H
#define KV_CLI_COPY_SELF_COPY_H

#include "kvcore/cli/common/tool.h"

#define OWN_MOUNT_TEXT "this is where the copy goes, and it is not copied into itself"

/* The id of a directory of the machine if it lies on a mount of this very store, else 0. */
uint64_t own_mount_id(struct tool *tool, const char *path);

#endif
