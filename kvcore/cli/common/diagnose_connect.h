/* Reports that the store is unreachable, with advice that fits the cause.
 *
 * "Connection refused" or "no such file" does not tell the user what to do. For a local store, this module therefore
 * inspects the data directory and the socket, and checks whether a process is listening.
 */
#ifndef KV_CLI_COMMON_DIAGNOSE_CONNECT_H
#define KV_CLI_COMMON_DIAGNOSE_CONNECT_H

#include "kvcore/cli/common/cli.h"

/* Prints `message`, which starts with the address, and then the advice, to stderr. */
void diagnose_connect_failure(const struct cli *cli, const char *message);

/* Returns static advice if kv has used the default address beside the directory of `kv setup init`, or else NULL. */
const char *diagnose_connect_setup_advice(const struct cli *cli);

#endif
