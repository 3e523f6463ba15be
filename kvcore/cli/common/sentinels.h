/* Finds and queries the sentinels for `kv sentinel`, whether -s names sentinels or nodes. */
#ifndef KV_CLI_COMMON_SENTINELS_H
#define KV_CLI_COMMON_SENTINELS_H

#include "kvcore/cli/common/args.h"

#include <jansson.h>

/* The scope of a command that names no shard, when the address is a single node of a cluster. An address with several
 * nodes always selects all shards. */
enum sentinels_scope { SENTINELS_WHOLE_STORE, SENTINELS_NODE_SHARD };

/* Points cli->address at the sentinels. The original address may name the sentinels, one sentinel as kv://, or nodes
 * that they monitor. If the default store has no sentinels, the sentinel on this host is tried.
 *
 * Sets the address's `monitor` to `name`. If `name` is NULL, the monitor name comes from the address or the node, or is
 * "". A number that is not itself a shard name means shard-NUMBER. Returns an exit code, and prints a message unless it
 * is EXIT_OK.
 */
int sentinels_find(struct cli *cli, const char *name, enum sentinels_scope scope);

/* Like sentinels_find, with the first operand, if any, as the name. Exits if the name is invalid, or if
 * SENTINELS_NODE_SHARD finds none. */
int sentinels_find_named(const struct args *args, enum sentinels_scope scope);

/* Removes a sentinel from cli->address. Returns false if it is the only one or is not in the address. */
bool sentinels_exclude(struct cli *cli, const struct address_node *sentinel);

/* Queries the first sentinel that replies about the address's shard, or about all shards. If that sentinel does not
 * monitor the shard, tries the others. `since` is for KV_OP_EVENTS, and 0 otherwise. The reply is borrowed, as with
 * cli_call. */
const struct kv_reply *sentinels_call(struct cli *cli, enum kv_op op, uint64_t since);

/* Like sentinels_call, but stores the rows, which the caller frees. Returns an exit code, and prints a message unless
 * it is EXIT_OK. */
int sentinels_query(struct cli *cli, enum kv_op op, json_t **ret_rows);

#endif
