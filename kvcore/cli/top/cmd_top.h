/* kv top: a live view of a store. */
#ifndef KV_CLI_TOP_CMD_TOP_H
#define KV_CLI_TOP_CMD_TOP_H

#include "kvcore/cli/common/cli.h"

command_run run_top;

/* Returns whether the arguments name a mount point. The command then needs no address and no login. */
bool top_has_operand(int argc, char **argv);

#endif
