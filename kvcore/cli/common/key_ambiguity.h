/* Warns of a key that is also the relative path of another key's file. In mnt/project, for example, `cache` is a key in
 * the store's root, although the shell completes it to mnt/project/cache.
 *
 * No request goes to a mount, which may be unresponsive; the store is asked whether the file exists. The store gets no
 * request unless an operand leads into a mount.
 */
#ifndef KV_CLI_COMMON_KEY_AMBIGUITY_H
#define KV_CLI_COMMON_KEY_AMBIGUITY_H

#include "kvcore/cli/common/cli.h"

struct key_usage {
    bool expects_existing; /* the command does not create its keys */
    bool removes;          /* it removes or replaces their names */
};

/* Checks the operands that are keys, after the store has been selected. On a terminal, asks before an ambiguous key is
 * removed, and exits if the user declines. Leaves all errors to the command. */
void key_ambiguity_check(const struct cli *cli, char *const *operands, int count, struct key_usage usage);

#endif
