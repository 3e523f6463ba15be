/* Entry points of `kv cluster` and `kv member`. */
#ifndef KV_CLI_CLUSTER_CMD_CLUSTER_H
#define KV_CLI_CLUSTER_CMD_CLUSTER_H

#include "kvcore/cli/common/cli.h"

command_run run_cluster, run_member;

#endif
