/* A sentinel inside another program, with the built-in registers. It has a thread and a loop of its own, so that
 * neither waits for the other's disk or long requests. */
#ifndef KV_SENTINEL_EMBEDDED_SENTINEL_H
#define KV_SENTINEL_EMBEDDED_SENTINEL_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/settings.h"

struct embedded_sentinel;

/* Reads the settings at `path`, and starts. Where they name none, the sentinel has the password, the users and the TLS
 * of the program's `door`, and the folder `sentinel` in its `dir`, which may be "".
 * Negative with a sentence in `errmsg`. */
int embedded_sentinel_new(const char *path, const char *dir, const struct auth_config *auth,
                          struct embedded_sentinel **ret_embedded, struct errmsg *errmsg);

/* The same with settings that the program has made, which are copied. */
int embedded_sentinel_with(const struct settings *settings, struct embedded_sentinel **ret_embedded,
                           struct errmsg *errmsg);

/* Stops it, and waits for its thread. Accepts NULL. */
void embedded_sentinel_free(struct embedded_sentinel *embedded);

#endif
