/* The persistence and memory settings of a store. They have the same names in kvcored.conf, on kvcored's command line,
 * and in the mount options of an embedded store. */
#ifndef KV_ENGINE_STORE_CONFIG_H
#define KV_ENGINE_STORE_CONFIG_H

#include "kvcore/config/setting.h"
#include "kvcore/engine/writer/snapshots.h"
#include "kvcore/rpc/durability.h"
#include "kvcore/tree/evict.h"

/* What the data directory contains. */
enum persistence {
    PERSISTENCE_BOTH,      /* a log, and snapshots according to `save`: recovery is fast and loses nothing */
    PERSISTENCE_LOG,       /* a log; snapshots only when the log has grown too long, or on request */
    PERSISTENCE_SNAPSHOTS, /* snapshots only: writes after the last one can be lost */
    PERSISTENCE_NONE,      /* nothing is read or written */
};

/* "log+snapshots", "log", "snapshots" or "none". */
const char *persistence_name(enum persistence persistence);

static inline bool persistence_logs(enum persistence persistence)
{
    return persistence == PERSISTENCE_BOTH || persistence == PERSISTENCE_LOG;
}

struct store_config {
    enum persistence persistence;
    enum durability durability;
    struct snapshot_policy snapshots;
    enum tristate snapshot_at_exit; /* as configured; store_config_finalize derives snapshots.at_exit */
    unsigned keep_snapshots;        /* as configured, or 0; store_config_finalize derives snapshots.keep */
    uint64_t memory_bytes_max;      /* 0: derived from the limits of the machine and its cgroups (memory_limit.h) */
    enum evict_policy eviction;
    bool is_persistence_given, is_durability_given; /* set explicitly, even if to the default */
    int64_t slowlog_threshold_ms;
    uint32_t slowlog_entries;
    bool allows_flush, allows_scripts;
};

extern const struct setting_table store_config_table;

/* Sets the defaults. */
void store_config_init(struct store_config *config);

/* Gives `save` its default for this persistence mode. Keeps explicit rules. */
void store_config_set_default_save(struct store_config *config, enum persistence persistence);

/* Derives the snapshot policy from the other settings. Call it after all of them have been applied. */
void store_config_finalize(struct store_config *config);

/* Logs a warning for each setting that promises more than the store can do. */
void store_config_warn(const struct store_config *config, bool has_directory);

#endif
