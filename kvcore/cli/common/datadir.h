/* Inspects a data directory from outside the process that owns it. */
#ifndef KV_CLI_COMMON_DATADIR_H
#define KV_CLI_COMMON_DATADIR_H

#include <stdbool.h>

/* Does a running store own this data directory? */
bool datadir_is_in_use(const char *directory);

#endif
