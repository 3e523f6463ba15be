/* Remembers the nodes that a client has learned and that its address does not list, so that a later client still finds
 * the store after the listed hosts have been replaced. link_machine.h decides when those nodes are used.
 *
 * Each address has one file, named by a hash of its scheme, its hosts in any order, and the machine id. The machine id
 * matters for a shared home directory, because a name such as localhost differs between hosts. The file has one line:
 *
 *    CHECKSUM CLUSTER_ID SHARD_ID HOST:PORT HOST:PORT...
 *
 * A client sends its password before it knows a node's store. It therefore reads a file only if no other user except
 * root can write to the file or its directory. The checksum detects corruption. A file is replaced by a rename and is
 * not synced, because the next connection repairs it.
 */
#ifndef KV_CLIENT_ADDRESS_CACHE_H
#define KV_CLIENT_ADDRESS_CACHE_H

#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <limits.h>

struct cached_store {
    uint64_t cluster, shard;                              /* ids; the shard's is 0 in a cluster */
    char nodes[ADDRESS_NODES_MAX * MEMBER_ADDRESS_BYTES]; /* HOST:PORT, separated by spaces */
};

/* A zeroed cache is disabled. */
struct address_cache {
    char dir[PATH_MAX];     /* where this process saves */
    const char *system_dir; /* root's directory, which an ordinary user reads too; may be NULL */
    bool logs_errors;
    uint64_t seed, key;
    struct cached_store store;
    int save_error; /* of the last attempt */
};

/* Chooses the directories from $KV_ADDRESS_CACHE or the user. Does no I/O. */
void address_cache_init(struct address_cache *cache, bool logs_errors);

/* Reads the newest valid file for this address. Without one, the cache has no nodes. */
void address_cache_load(struct address_cache *cache, const struct address *address);

/* Returns whether the cache is enabled, and was loaded for this address. Accepts NULL. */
bool address_cache_applies(const struct address_cache *cache, const struct address *address);

/* Replaces the cached store. Writes the file if that changes anything, or if the last write has failed. */
void address_cache_update(struct address_cache *cache, const struct cached_store *store);

#endif
