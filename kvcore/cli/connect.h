/* Determines the store that `kv` connects to, and its credentials there. */
#ifndef KV_CLI_CONNECT_H
#define KV_CLI_CONNECT_H

#include "kvcore/cli/common/tool.h"
#include "kvcore/client/connect_options.h"

#define DEFAULT_STORE "kv://127.0.0.1:7400"

/* Sets tool->address from `store` (the value of -s; NULL: $KV_STORE or the default) and from the options. Returns
 * EXIT_OK, or prints an error and returns another exit code. With TLS, `kv` does not return but executes kv-copy. */
int connect_resolve(struct tool *tool, const char *store, struct connect_options *options);

#endif
