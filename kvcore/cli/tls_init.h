/* The functions that differ between kv and its helper program kv-copy. tls_init.c defines them for kv-copy, and
 * exec_helper.c for kv.
 */
#ifndef KV_CLI_TLS_INIT_H
#define KV_CLI_TLS_INIT_H

#include "kvcore/cli/common/cli.h"

struct tls_settings;

/* Loads the certificates for cli->address; in kv, executes kv-copy instead. Returns EXIT_OK, or prints an error and
 * returns another exit code. */
int tls_init_client(struct cli *cli, const struct tls_settings *settings);

/* Returns whether this program hands the command to kv-copy, which then locates the store itself. */
bool exec_helper_handles(const struct command *command);

#endif
