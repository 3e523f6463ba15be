/* Recursive removal, for `kv rm` and `kv load --replace`. Both functions return an exit code. */
#ifndef KV_CLI_COMMON_REMOVE_H
#define KV_CLI_COMMON_REMOVE_H

#include "kvcore/cli/common/cli.h"

int run_rm(struct cli *cli, int argc, char **argv);

/* Empties the store, while other clients may be writing to it. Directories that stay lose their xattrs and expiry. */
int remove_all_keys(struct cli *cli);

#endif
