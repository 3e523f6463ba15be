/* Determines which store `kv` connects to: the one given with -s, else $KV_STORE, else the configured one, else
 * DEFAULT_STORE. A path inside a mount selects the mount's store.
 * Also finds the credentials (kvcore/client/connect_options.h).
 */
#ifndef KV_CLI_CONNECT_H
#define KV_CLI_CONNECT_H

#include "kvcore/cli/common/cli.h"
#include "kvcore/client/connect_options.h"

#define DEFAULT_STORE "kv://127.0.0.1:7400"

/* Sets cli->select_store, and calls it for a command without keys. `store` is the value of -s, or NULL. Borrows the
 * arguments. Returns EXIT_OK, or prints an error and returns another exit code. With TLS, cli->select_store does not
 * return but executes kv-copy. */
int connect_prepare(struct cli *cli, const char *store, struct connect_options *options);

#endif
