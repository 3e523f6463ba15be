/* kv setup. It needs OpenSSL, so it is linked only into kv-copy (see exec_helper.c). */
#ifndef KV_CLI_SETUP_CMD_SETUP_H
#define KV_CLI_SETUP_CMD_SETUP_H

#include "kvcore/cli/common/cli.h"

command_run run_setup;

#endif
