/* Hints for users of Redis, who type a pattern (session:*) or the start of a name (session:) where kv expects a key. */
#ifndef KV_CLI_COMMON_KEY_HINT_H
#define KV_CLI_COMMON_KEY_HINT_H

#include "kvcore/cli/common/cli.h"

/* Returns whether the text has a wildcard, or ends with a separator. */
bool key_hint_is_pattern(const char *text);

/* Returns a context for the queries behind a hint, with its own read-only connection and a short timeout. The caller
 * ends it with cli_disconnect. */
struct cli key_hint_probe(const struct cli *cli);

/* Prints a hint to stderr if `key`, which the user has written as `typed`, seems to be a pattern and does not exist.
 * Uses its own connection, and leaves all errors to the command. */
void key_hint_print(const struct cli *cli, const char *typed, const char *key);

/* If `text` starts with "./" or "../" and leads into a mount, prints its absolute path, and returns true. */
bool key_hint_print_absolute(const struct cli *cli, const char *text);

/* If the first component of `text` is "." or "..", explains where keys start. Returns true if no name follows, in which
 * case the user hardly means a Redis key. */
bool key_hint_print_dots(const struct cli *cli, const char *text);

/* If `key` is a directory that has the value of a Redis key (keymap.h), prints that value's path, and returns true.
 * Invalidates the last reply. */
bool key_hint_print_value(struct cli *cli, const char *key);

/* If `text` is not a valid key, prints the path under which the store keeps the Redis key of that name, and returns
 * true. */
bool key_hint_print_path(const struct cli *cli, const char *text);

#endif
