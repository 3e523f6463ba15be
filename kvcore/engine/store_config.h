/* How a store keeps its data: the user's choices, with the same words in kvcored.conf, on kvcored's command line and
 * after kvfs -o:
 *
 *   durability = memory | written | synced        persistence = log+snapshots | log | snapshots | none
 *   save = "SECONDS CHANGES ..."                  keep-snapshots = N        snapshot-at-exit = yes | no
 *   maxmemory = SIZE                              maxmemory-policy = noeviction | allkeys-lru | ...
 */
#ifndef KV_ENGINE_STORE_CONFIG_H
#define KV_ENGINE_STORE_CONFIG_H

#include "kvcore/base/errmsg.h"
#include "kvcore/engine/writer/snapshots.h"
#include "kvcore/rpc/durability.h"
#include "kvcore/tree/evict.h"

/* What the data directory contains. */
enum persistence {
    PERSISTENCE_BOTH,      /* a log, and snapshots by rules: recovery is quick and loses nothing */
    PERSISTENCE_LOG,       /* a log; snapshots only when the log has grown too long, or on request */
    PERSISTENCE_SNAPSHOTS, /* snapshots only: changes after the last one can be lost */
    PERSISTENCE_NONE,      /* nothing is read or written */
};

/* "log+snapshots", "log", "snapshots", "none"; NULL: no such persistence. */
const char *persistence_name(enum persistence persistence);
bool persistence_of(struct bytes name, enum persistence *ret_persistence);

static inline bool persistence_logs(enum persistence persistence)
{
    return persistence == PERSISTENCE_BOTH || persistence == PERSISTENCE_LOG;
}

struct store_config {
    enum persistence persistence;
    enum durability durability;
    struct snapshot_policy snapshots;
    bool at_exit_given;
    /* Memory for the data; 0: as much as the machine and its containers allow (memory_limit.h). */
    uint64_t memory_bytes_max;
    enum evict_policy eviction;
};

/* Sets the defaults: a log and snapshots, and answers that leave when the log is written. */
void store_config_init(struct store_config *config);

/* Sets the option `word`. -EINVAL with a sentence in `errmsg`: a bad value, or no such option. */
int store_config_set(struct store_config *config, const char *word, const char *value, struct errmsg *errmsg);

/* Decides what the user has left open: with snapshots alone, one is taken at the end. */
void store_config_finalize(struct store_config *config);

#endif
