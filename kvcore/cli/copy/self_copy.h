/* Detects a copy between a store and a mount of the same store. Without this check, the copy would find its own output
 * and recurse endlessly.
 */
#ifndef KV_CLI_COPY_SELF_COPY_H
#define KV_CLI_COPY_SELF_COPY_H

#include "kvcore/cli/common/cli.h"

#define SELF_COPY_MESSAGE "this is the destination, and is not copied into itself"

/* Returns the inode id of a local file or directory if it is on a mount of this store, and 0 otherwise. */
uint64_t self_copy_inode_id(struct cli *cli, const char *path);

#endif
