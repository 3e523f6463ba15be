/* Warns before `kv config` evicts more than half of a store's data, and asks for confirmation on a terminal. */
#ifndef KV_CLI_CMD_SHRINK_CHECK_H
#define KV_CLI_CMD_SHRINK_CHECK_H

#include "kvcore/cli/common/cli.h"

struct shrink_check {
    struct bytes entries;         /* the change, as for saved_state_edit */
    struct bytes temporary_lines; /* the same change as NAME=VALUE lines; empty unless it is a temporary `set` */
    bool is_one_node;
};

/* Returns EXIT_OK if the command may continue, EXIT_NO if the user has declined, or the exit code of config_run_open.
 * No config_run may be open, because its connections would be unattended during the prompt. */
int shrink_check_run(struct cli *cli, const struct shrink_check *check);

#endif
