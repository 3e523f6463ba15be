/* The built-in registers (paxos.h) on a loop, with their state in settings->dir. */
#ifndef KV_SENTINEL_PAXOS_PAXOS_UV_H
#define KV_SENTINEL_PAXOS_PAXOS_UV_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/registers.h"
#include "sentinel/core/settings.h"

#include <uv.h>

/* Makes the directory if it is missing, and locks it against other processes. The settings are copied. The caller
 * passes each operation `acceptor` to ops->serve, also those that this sentinel sends to its own address. Negative with
 * a sentence in `errmsg`. */
int builtin_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                          struct errmsg *errmsg);

/* Makes a directory with its parents, so that it survives a power loss. One that is there is no error. */
int builtin_make_directory(const char *path);

#endif
