/* Turns a bare error code into a specific message: which of a command's keys caused the error, and why.
 *
 * The server often replies with only a code. ENOENT from a rename, for example, may refer to the source or to the
 * target's directory. This module sends stat requests to find out. If the store has changed in the meantime, the code
 * stays unexplained; the diagnosis never causes a further error.
 */
#ifndef KV_CLI_COMMON_DIAGNOSE_ERROR_H
#define KV_CLI_COMMON_DIAGNOSE_ERROR_H

#include "kvcore/cli/common/cli.h"

#include <stdio.h>

/* Writes the cause of error `code` from cli->last_op to `out`, without a newline. Returns false, and writes nothing, if
 * the cause is unknown. */
bool diagnose_error_key(struct cli *cli, const char *key, int code, FILE *out);

/* Like diagnose_error_key, for a command with two keys. */
bool diagnose_error_pair(struct cli *cli, const char *from, const char *to, int code, FILE *out);

#define DIAGNOSE_ROTATION_ADVICE "if `kv setup rotate` has replaced them, repeat this host's `kv setup client`"

/* Explains what a failed login has to do with the credentials of a client.conf, in a line of its own. Returns true if
 * the user needs no further advice. */
bool diagnose_error_login(const struct cli *cli, int code, FILE *out);

/* Returns static advice on what to do about an error, or NULL if there is none. `key` may be NULL. */
const char *diagnose_error_advice(enum kv_op op, const char *key, int code);

/* Returns advice for EXDEV from a rename or link. Returns NULL if both keys are in the same hash slot, in which case
 * sharding is not the cause. */
const char *diagnose_error_exdev(const struct slot_map *map, enum kv_op op, enum kv_option options, const char *from,
                                 const char *to);

#endif
