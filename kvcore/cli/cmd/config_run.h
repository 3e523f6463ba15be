/* What `kv config` and `kv user` share: the daemons of a store (cmd_config.c), and its saved settings and users
 * (cmd_saved.c). Functions that return int print their errors, and return an exit code. */
#ifndef KV_CLI_CMD_CONFIG_RUN_H
#define KV_CLI_CMD_CONFIG_RUN_H

#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/topology/saved_state.h"

struct config_run {
    struct cli *cli;
    struct cluster_admin admin;
    json_t *targets; /* HOST:PORT of each daemon; empty if the only one is the daemon that -s names */
    json_t *rows;    /* the rows of all replies, each with the field `node` */
    json_t *replied; /* the names of the daemons that have executed the request */
};

/* Finds the daemons. Close `run` also after a failure. */
int config_run_open(struct config_run *run, struct cli *cli, bool is_one_node);
/* Adds the current members of the shard that has these addresses, or the addresses themselves if none lists any. */
void config_run_add_shard(struct config_run *run, const char *addresses);
void config_run_close(struct config_run *run);

size_t config_run_count(const struct config_run *run);
const char *config_run_name(const struct config_run *run, size_t index);
/* Sends the operation `config` to one daemon. The reply is borrowed until the next call. */
const struct kv_reply *config_run_call(struct config_run *run, size_t index, const char *action, struct bytes value);
/* Prints the error of one daemon. */
int config_run_report(struct config_run *run, size_t index, const struct kv_reply *reply);
/* Prints a node's warning about a setting that has just changed, if it has one. */
void config_run_warn(struct config_run *run, size_t index, struct bytes name);

struct saved_change {
    struct buf lines; /* as for saved_state_edit */
    /* If set, fills `lines` from the current text. Called again if another command saves a change first. */
    int (*prepare)(struct saved_change *change, struct cli *cli, struct bytes text);
    bool needs_users;         /* fail unless all members use the saved users */
    const char *removed_user; /* if this user is saved, needs_users only causes a warning; may be NULL */
    bool is_reset;            /* applies to each node of kv+hash://, as a temporary `set` does */
};

/* Appends the store's saved text to `out`. */
int saved_read(struct cli *cli, struct buf *out);
/* Saves the change, and applies it on all members that are up. May ask first (shrink_check.h). Frees change->lines. */
int saved_write(struct cli *cli, struct saved_change *change);

int saved_export(struct cli *cli);
int saved_import(struct cli *cli);

#endif
