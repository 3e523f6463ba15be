/* Turns the operands of a command into keys. An operand that starts with a slash is a path inside a mount, and selects
 * that mount's store. The store of a command with keys is therefore chosen only after its arguments have been parsed.
 */
#ifndef KV_CLI_COMMON_KEY_ARGS_H
#define KV_CLI_COMMON_KEY_ARGS_H

#include "kvcore/cli/common/cli.h"

/* Returns whether the command calls key_args_resolve, by itself or through args_next. */
bool key_args_selects_store(const struct command *command);

/* Selects the store, and replaces every `step`th of the `count` operands with its key. Exits if a path is outside all
 * mounts, or if the keys are in different stores. Warns of ambiguous keys (key_ambiguity.h). Call it before using
 * cli->address or reading standard input. */
void key_args_resolve(struct cli *cli, char **operands, int count, int step);

/* Does that for a command whose keys have fixed positions, and prints a hint about a key that seems to be a pattern.
 */
void key_args_finish(struct cli *cli, char **operands, int count);

#endif
