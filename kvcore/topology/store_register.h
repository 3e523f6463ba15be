/* The value of STORE_REGISTER, in which the sentinels keep what applies to all shards of a store. No I/O.
 *
 * The value is text. An empty value has no entries. Any other begins with the header, and has one entry in each line:
 *
 *     kvfs-store 1
 *     removed 5f0c2a9e41d7b368 c.example.org:7400
 *
 * `removed` has the id and the last address of a member that must not rejoin. A writer keeps the lines that it does not
 * know, so a later release can add other kinds. saved_state.h describes the lines for settings and users.
 */
#ifndef KV_TOPOLOGY_STORE_REGISTER_H
#define KV_TOPOLOGY_STORE_REGISTER_H

#include "kvcore/base/buf.h"

#include <stdint.h>

#define STORE_REGISTER "store"
/* A shard outside any cluster keeps its settings and users under this prefix and its id. */
#define STORE_REGISTER_PREFIX "store.saved."

bool store_register_is_removed(struct bytes value, uint64_t node);
/* Returns the id of the last member that was removed at this address, or 0. */
uint64_t store_register_find_removed(struct bytes value, const char *address);

/* Appends the register's next value to `out`. Returns -EPROTO if `value` is something else, such as the membership of a
 * shard with the register's name; -ENOSPC if the register is full; or -ENOMEM. */
int store_register_add_removed(struct bytes value, uint64_t node, const char *address, struct buf *out);
/* Likewise, but replaces the saved settings and users with `state`. */
int store_register_set_saved(struct bytes value, struct bytes state, struct buf *out);
/* Describes an error of these two functions. */
const char *store_register_error_text(int error);

#endif
