/* Warns of a key that is also the relative path of another key's file. In mnt/project, for example, `cache` is a key in
 * the store's root, although the shell completes it to mnt/project/cache.
 *
 * No request goes to a mount, which may be unresponsive. If an operand leads into a mount, the store is queried for the
 * file. The queries share the command's connection and run in parallel with its requests, so they add no second
 * timeout. Only a removal on a terminal waits for them.
 */
#ifndef KV_CLI_COMMON_KEY_AMBIGUITY_H
#define KV_CLI_COMMON_KEY_AMBIGUITY_H

#include "kvcore/cli/common/cli.h"

struct key_usage {
    bool expects_existing; /* the command does not create its keys */
    bool removes;          /* it removes or replaces their names, or lets them expire */
};

/* Checks the operands that are keys, after the store has been selected. On a terminal, asks before an ambiguous key is
 * removed, and exits if the user declines or the store is unreachable. Only the first call with operands counts. */
void key_ambiguity_check(struct cli *cli, char *const *operands, int count, struct key_usage usage);

/* Sends the queries over cli->client, once. Call this if the command creates the client without cli_connect. */
void key_ambiguity_start(struct cli *cli);

#endif
