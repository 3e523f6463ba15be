/* Inspects a data directory from outside the process that owns it. */
#ifndef KV_CLI_COMMON_DATADIR_H
#define KV_CLI_COMMON_DATADIR_H

/* Returns whether a running store holds the lock on this data directory. */
bool datadir_is_in_use(const char *directory);

#endif
