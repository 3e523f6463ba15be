/* kv top: a live view of a store. */
#ifndef KV_CLI_TOP_CMD_TOP_H
#define KV_CLI_TOP_CMD_TOP_H

#include "kvcore/cli/common/cli.h"

command_run run_top;

#endif
