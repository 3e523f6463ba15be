/* For `kv sentinel`: finds the sentinels, whatever -s names, and asks them. */
#ifndef KV_CLI_COMMON_SENTINELS_H
#define KV_CLI_COMMON_SENTINELS_H

#include "kvcore/cli/common/args.h"

#include <jansson.h>

/* What is meant where no shard is named, and the address is that of one node of a cluster. Several nodes mean all
 * shards. */
enum sentinels_scope { SENTINELS_WHOLE_STORE, SENTINELS_ITS_SHARD };

/* Makes the tool's address one of sentinels. It may have named them, one of them by kv://, or nodes that they watch;
 * the default store gives way to a sentinel on this machine. The address's `monitor` becomes `name`; with NULL it is
 * the name that the address or the node has given, or "". A number that is no shard's name stands for shard-NUMBER. An
 * exit code, after a message unless it is EXIT_OK. */
int sentinels_find(struct tool *tool, const char *name, enum sentinels_scope scope);

/* The same, with the first word as the name, if there is one. An invalid name ends the program. */
int sentinels_find_named(const struct args *args, enum sentinels_scope scope);

/* This sentinel is not asked any more. False: it is the only one, or not among them. */
bool sentinels_leave_out(struct tool *tool, const struct address_node *sentinel);

/* Asks the first sentinel that answers about the shard of the address, or about all. If it does not watch that shard,
 * the others are asked. `since`: for KV_OP_EVENTS, else 0. The reply is borrowed as that of tool_call. */
const struct kv_reply *sentinels_call(struct tool *tool, enum kv_op op, uint64_t since);

/* The same, for rows that the caller frees. An exit code, after a message unless it is EXIT_OK. */
int sentinels_ask(struct tool *tool, enum kv_op op, json_t **ret_rows);

/* A text of such a row, borrowed; "": it has none. */
const char *sentinels_text(const json_t *row, const char *field);

#endif
