#include "kvcore/engine/store_config.h"

#include "kvcore/base/limits.h"

static const char *const persistence_names[] = {"log+snapshots", "log", "snapshots", "none", NULL};

const char *persistence_name(enum persistence persistence) { return persistence_names[persistence]; }

static int parse_save(const struct setting_input *input, struct errmsg *errmsg)
{
    return snapshot_rules_parse(input->field, input->text, errmsg);
}

#define FIELD(field) SETTING_FIELD(struct store_config, field)

static const struct setting rows[] = {
    {"maxmemory", SETTING_SIZE, FIELD(memory_bytes_max), .min = MEMORY_BYTES_MIN,
     .help = "memory limit for the data, such as 512mb or 4gb (default: 2/3 of the available memory)"},
    {"maxmemory-policy", SETTING_ENUM, FIELD(eviction), .choices = evict_policy_names, .placeholder = "POLICY",
     .help = "at the limit, fail writes with ENOSPC or evict files"},
    {"durability", SETTING_ENUM, FIELD(durability), .choices = durability_names, .initial = DURABILITY_WRITTEN,
     .placeholder = "LEVEL", .help = "the level that a write must reach before its reply is sent"},
    {"persistence", SETTING_ENUM, FIELD(persistence), .choices = persistence_names,
     .help = "what the data directory contains"},
    {"save", SETTING_CUSTOM, FIELD(snapshots), .parse = parse_save, .initial_text = SNAPSHOT_RULES_DEFAULT,
     .placeholder = "RULES",
     .help = "pairs of SECONDS and WRITES: take a snapshot once both are reached; "
             "\"\": only when the log is long and larger than the data"},
    {"keep-snapshots", SETTING_NUMBER, FIELD(snapshots.keep), .min = 1, .max = SNAPSHOTS_KEPT_MAX,
     .initial = SNAPSHOTS_KEEP_DEFAULT, .help = "number of snapshots to keep"},
    {"snapshot-at-exit", SETTING_TRISTATE, FIELD(snapshot_at_exit),
     .help = "take a snapshot at shutdown (default: only if persistence is snapshots)"},
    {0},
};

const struct setting_table store_config_table = {.rows = rows};

void store_config_init(struct store_config *config)
{
    *config = (struct store_config){0};
    settings_set_defaults(&store_config_table, config);
}

void store_config_finalize(struct store_config *config)
{
    config->snapshots.at_exit = config->snapshot_at_exit == TRISTATE_UNSET
                                    ? config->persistence == PERSISTENCE_SNAPSHOTS
                                    : config->snapshot_at_exit == TRISTATE_YES;
    if (config->persistence == PERSISTENCE_LOG)
        config->snapshots.rule_count = 0;
}
