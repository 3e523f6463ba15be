/* Entry points of the `kv` commands, grouped by source file. To add a command, declare it here and add an entry to the
 * table in kv.c.
 */
#ifndef KV_CLI_CMD_COMMANDS_H
#define KV_CLI_CMD_COMMANDS_H

#include "kvcore/cli/common/cli.h"

/* cmd_values.c */
command_run run_get, run_set, run_append, run_getrange, run_setrange, run_mget, run_mset;
/* cmd_keys.c */
command_run run_del, run_exists, run_incr, run_decr, run_expire, run_ttl, run_persist;
/* cmd_names.c */
command_run run_stat, run_mkdir, run_rmdir;
/* cmd_links.c */
command_run run_mv, run_ln, run_readlink;
/* cmd_list.c */
command_run run_ls, run_tree;
/* cmd_pattern.c */
command_run run_keys;
/* cmd_lock.c */
command_run run_lock;
/* cmd_du.c */
command_run run_du;
/* cmd_policy.c */
command_run run_policy;
/* cmd_check.c */
command_run run_check;
/* cmd_watch.c */
command_run run_watch;
/* cmd_admin.c */
command_run run_info, run_ping, run_ready;
/* cmd_sessions.c */
command_run run_clients;
command_run run_config;
command_run run_slowlog;
command_run run_prefixes;
command_run run_locks;
/* cmd_shard.c */
command_run run_replicas, run_replicaof, run_failover, run_forget, run_promote, run_release;
/* Sends an admin request and prints its text reply. Returns an exit code. */
int run_admin_request(struct cli *cli, const struct kv_request *request);
/* cmd_sentinel.c, cmd_sentinel_events.c */
command_run run_sentinel, run_events, run_adopt;
/* cmd_disk.c */
command_run run_snapshot, run_sync;
/* cmd_users.c */
command_run run_passwd, run_user, run_whoami;
/* Both print their errors, and return an exit code. user_save adds or replaces a saved user; `permissions` is separated
 * by spaces. user_find returns EXIT_NO, without a message, if there is no such saved user. */
int user_save(struct cli *cli, const char *name, const char *password, const char *permissions);
int user_find(struct cli *cli, const char *name);

#endif
