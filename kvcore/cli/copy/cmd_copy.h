/* Entry points of the commands that copy trees. kv-copy implements them; in kv, they are stubs that exec kv-copy. */
#ifndef KV_CLI_COPY_CMD_COPY_H
#define KV_CLI_COPY_CMD_COPY_H

#include "kvcore/cli/common/cli.h"

command_run run_import, run_export, run_dump, run_load;

#endif
