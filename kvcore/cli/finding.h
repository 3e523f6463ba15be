/* Finds the store of `kv` and how to log in there: by the address, else by the options, else by the environment. */
#ifndef KV_CLI_FINDING_H
#define KV_CLI_FINDING_H

#include "kvcore/cli/common/tool.h"
#include "kvcore/tls/settings.h"

#define DEFAULT_STORE "kv://127.0.0.1:7400"

/* What the global options say. NULL: nothing. */
struct given {
    const char *store;
    const char *user;
    const char *password_file;
    bool wants_tls;
    struct tls_settings tls;
};

/* Sets tool->address. EXIT_OK, or another exit code after a message. With TLS `kv` does not return, but becomes kv-copy
 * (elsewhere.c). */
int finding_store(struct tool *tool, struct given *given);

#endif
