/* The functions that differ between the two programs: tls_init.c defines them for kv-copy, exec_helper.c for kv. */
#ifndef KV_CLI_TLS_INIT_H
#define KV_CLI_TLS_INIT_H

#include "kvcore/cli/common/tool.h"

struct tls_settings;

/* Loads the certificates for tool->address. EXIT_OK, or another exit code after a message. */
int secure_begin(struct tool *tool, const struct tls_settings *settings);

/* Does another program run this command, and find the store for it? */
bool runs_elsewhere(const struct command *command);

#endif
