/* Addresses keys that are longer than a request may carry. Renaming a directory can make the keys below it that long,
 * and a load must restore them. */
#ifndef KV_CLI_COPY_LONG_KEY_H
#define KV_CLI_COPY_LONG_KEY_H

#include "kvcore/cli/common/cli.h"

/* Returns whether the request has such a key. */
bool long_key_is_in(const struct kv_request *request);

/* Replaces each such key by the id of its directory and its last name, which the request borrows from the key. That
 * takes a round trip for each name beyond the limit, and the directory must exist. Returns a negative error or 0. */
int long_key_resolve(struct cli *cli, struct kv_request *request);

#endif
