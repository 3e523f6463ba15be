/* Remembers the nodes that a client has learned and that its address does not list, so that a later client still finds
 * the store after the listed hosts have been replaced. link/cached_nodes.c decides when those nodes are used.
 *
 * Each address has one file, named by a hash of its scheme, its hosts in any order, and the machine id. The machine id
 * matters for a shared home directory, because a name such as localhost differs between hosts. The file has one line:
 *
 *    CHECKSUM CLUSTER_ID SHARD_ID HOST:PORT HOST:PORT...
 *
 * A client sends its password before it knows a node's store. It therefore reads a file only if no other user except
 * root can write to the file or its directory. The checksum detects corruption. A file is synced before it replaces the
 * old one, because it may be the only record of the store's addresses after a power failure.
 *
 * The directory may be on an unresponsive file system, or on the mount that this process serves. A worker therefore
 * does the I/O. The worker is a child process, because a thread that waits for a FUSE reply prevents its process from
 * exiting, even after SIGKILL (request_wait_answer in the kernel). A fork is a large part of a short command's time, so
 * kv and kvproxy read a file on the root file system themselves. They already depend on that file system for /etc.
 */
#ifndef KV_CLIENT_ADDRESS_CACHE_H
#define KV_CLIENT_ADDRESS_CACHE_H

#include "kvcore/topology/address.h"
#include "kvcore/topology/member_address.h"

#include <limits.h>
#include <sys/types.h>

struct cached_store {
    uint64_t cluster, shard;                              /* ids; the shard's is 0 if there are several */
    char nodes[ADDRESS_NODES_MAX * MEMBER_ADDRESS_BYTES]; /* HOST:PORT, separated by spaces */
};

struct cache_worker {
    pid_t pid;           /* 0 if no worker is running */
    int fd;              /* receives the result */
    int64_t deadline_ms; /* the parent does not wait beyond this time */
    bool is_saving;
};

/* A zeroed cache is disabled. */
struct address_cache {
    char dir[PATH_MAX];     /* where this process saves */
    const char *system_dir; /* root's directory, which an ordinary user reads too; may be NULL */
    bool logs_errors;
    /* Returns whether `dir` is in the mount that this process serves. Runs in the worker, so it may block. May be
     * NULL. */
    bool (*is_in_mount)(struct address_cache *cache, const char *dir);
    uint64_t seed, key;
    struct cached_store store;
    struct cache_worker worker;
    bool is_dirty;  /* `store` needs another save */
    int save_error; /* of the last attempt */
    int64_t backoff_ms, retry_ms;
};

/* Chooses the directories from $KV_ADDRESS_CACHE or the user. Does no I/O. */
void address_cache_init(struct address_cache *cache, bool logs_errors);

/* Reads the newest valid file for this address. Without one, or after a timeout, the cache has no nodes. */
void address_cache_load(struct address_cache *cache, const struct address *address);

/* Returns whether the cache is enabled, and was loaded for this address. Accepts NULL. */
bool address_cache_applies(const struct address_cache *cache, const struct address *address);

/* Returns whether the cache has nodes of another store than this one. */
bool address_cache_is_other_store(const struct address_cache *cache, const struct cached_store *store);

/* Replaces the cached store, and starts to save a change. Never waits. If a worker is running, or during the backoff
 * after a failure, a later call starts the save. */
void address_cache_update(struct address_cache *cache, const struct cached_store *store);

/* Waits for the outstanding saves, with a timeout. */
void address_cache_flush(struct address_cache *cache);

#endif
