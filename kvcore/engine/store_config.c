#include "kvcore/engine/store_config.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/log.h"
#include "kvcore/config/save_defaults.h"
#include "kvcore/text/duration.h"

#include <errno.h>

static const char *const persistence_names[] = {"log+snapshots", "log", "snapshots", "none", NULL};

const char *persistence_name(enum persistence persistence) { return persistence_names[persistence]; }

static int parse_save(const struct setting_input *input, struct errmsg *errmsg)
{
    return snapshot_rules_parse(input->field, input->text, errmsg);
}

static int format_save(const void *field, struct buf *out)
{
    const struct snapshot_policy *policy = field;
    int rc = 0;
    for (unsigned i = 0; rc == 0 && i < policy->rule_count; i++)
        rc = buf_printf(out, "%s%llu %llu", i ? " " : "", (unsigned long long)policy->rules[i].seconds,
                        (unsigned long long)policy->rules[i].changes);
    return rc;
}

static int parse_history(const struct setting_input *input, struct errmsg *errmsg)
{
    int64_t ms = SNAPSHOTS_HISTORY_AUTO;
    if (strcmp(input->text, "auto") != 0 && (duration_parse(input->text, &ms) < 0 || ms > KEEP_HISTORY_MS_MAX))
        return errmsg_set(errmsg, -EINVAL, "keep-history takes auto or a duration up to 365d, such as 12h; not '%s'",
                          input->text);
    *(int64_t *)input->field = ms;
    return 0;
}

static int format_history(const void *field, struct buf *out)
{
    int64_t ms = *(const int64_t *)field;
    return ms == SNAPSHOTS_HISTORY_AUTO ? buf_printf(out, "auto") : setting_format_duration(ms, out);
}

/* A second snapshot is a fallback if the newest is corrupt. With its log, it takes three times the size of the data,
 * which is too much for files that a cache may evict anyway. */
static uint64_t effective_keep_snapshots(const void *user)
{
    const struct store_config *config = user;
    if (config->keep_snapshots)
        return config->keep_snapshots;
    return config->eviction == EVICT_NONE ? SNAPSHOTS_KEEP_DEFAULT : 1;
}

#define FIELD(field) SETTING_FIELD(struct store_config, field)

static const struct setting rows[] = {
    {"maxmemory", SETTING_SIZE, FIELD(memory_bytes_max), .min = MEMORY_BYTES_MIN, .flags = SETTING_LIVE,
     .help = "memory limit for the data, such as 512mb or 4gb (default: 2/3 of the available memory)"},
    {"maxmemory-policy", SETTING_ENUM, FIELD(eviction), .choices = evict_policy_names, .placeholder = "POLICY",
     .flags = SETTING_LIVE, .help = "at the limit, fail writes with ENOSPC or evict files"},
    {"durability", SETTING_ENUM, FIELD(durability), .choices = durability_names, .initial = DURABILITY_WRITTEN,
     .placeholder = "LEVEL", .flags = SETTING_SAVABLE,
     .help = "the level that a write must reach before its reply is sent"},
    {"persistence", SETTING_ENUM, FIELD(persistence), .choices = persistence_names,
     .help = "what the data directory contains"},
    {"save", SETTING_CUSTOM, FIELD(snapshots), .parse = parse_save, .format = format_save, .placeholder = "RULES",
     .flags = SETTING_LIVE,
     .help = "pairs of SECONDS and WRITES: take a snapshot once both are reached; "
             "\"\": only when the log is long and larger than the data "
             "(default: " SAVE_DEFAULT_WITH_LOG "; if persistence is snapshots: " SAVE_DEFAULT_WITHOUT_LOG ")"},
    {"keep-snapshots", SETTING_NUMBER, FIELD(keep_snapshots), .min = 1, .max = SNAPSHOTS_KEPT_MAX,
     .effective = effective_keep_snapshots, .flags = SETTING_LIVE,
     .help = "number of snapshots to keep (default: 2, or 1 with eviction)"},
    {"keep-history", SETTING_CUSTOM, FIELD(snapshots.history_ms), .parse = parse_history, .format = format_history,
     .initial_text = "auto", .placeholder = "TIME", .flags = SETTING_LIVE,
     .help = "how far back `kvfs -o at=TIME` can go; auto is 1h, or 0 with eviction"},
    {"snapshot-at-exit", SETTING_TRISTATE, FIELD(snapshot_at_exit), .flags = SETTING_LIVE,
     .help = "take a snapshot at shutdown (default: only if persistence is snapshots)"},
    {"slowlog-threshold", SETTING_DURATION, FIELD(slowlog_threshold_ms), .max = SLOWLOG_THRESHOLD_MS_MAX,
     .initial = SLOWLOG_THRESHOLD_MS_DEFAULT, .flags = SETTING_LIVE,
     .help = "requests that take this long enter the slow log; 0 logs all"},
    {"slowlog-max-len", SETTING_NUMBER, FIELD(slowlog_entries), .max = SLOWLOG_ENTRIES_MAX,
     .initial = SLOWLOG_ENTRIES_DEFAULT, .flags = SETTING_LIVE, .help = "number of entries that the slow log keeps"},
    {"redis-allow-flush", SETTING_BOOL, FIELD(allows_flush), .flags = SETTING_LIVE,
     .help = "let Redis clients remove every file with FLUSHALL, or with FLUSHDB in database 0"},
    {"redis-allow-scripts", SETTING_BOOL, FIELD(allows_scripts), .initial_text = "yes", .flags = SETTING_LIVE,
     .help = "let Redis clients run Lua scripts"},
    {0},
};

void store_config_set_default_save(struct store_config *config, enum persistence persistence)
{
    const char *rules = persistence == PERSISTENCE_SNAPSHOTS ? SAVE_DEFAULT_WITHOUT_LOG : SAVE_DEFAULT_WITH_LOG;
    if (!config->snapshots.has_explicit_rules)
        CHECK(snapshot_rules_parse(&config->snapshots, rules, NULL) == 0);
}

static void on_set(void *user, const struct setting *setting)
{
    struct store_config *config = user;
    config->is_persistence_given |= setting->offset == offsetof(struct store_config, persistence);
    config->is_durability_given |= setting->offset == offsetof(struct store_config, durability);
    config->snapshots.has_explicit_rules |= setting->parse == parse_save;
    if (setting->offset == offsetof(struct store_config, persistence))
        store_config_set_default_save(config, config->persistence);
}

const struct setting_table store_config_table = {rows, on_set};

void store_config_init(struct store_config *config)
{
    *config = (struct store_config){0};
    settings_set_defaults(&store_config_table, config);
    store_config_set_default_save(config, config->persistence);
}

void store_config_finalize(struct store_config *config)
{
    config->snapshots.keep = (unsigned)effective_keep_snapshots(config);
    config->snapshots.at_exit = config->snapshot_at_exit == TRISTATE_UNSET
                                    ? config->persistence == PERSISTENCE_SNAPSHOTS
                                    : config->snapshot_at_exit == TRISTATE_YES;
    if (config->persistence == PERSISTENCE_LOG)
        config->snapshots.rule_count = 0;
}

void store_config_warn(const struct store_config *config, bool has_directory)
{
    const char *durability = durability_names[config->durability], *persistence = persistence_name(config->persistence);
    bool needs_log = config->is_durability_given && config->durability != DURABILITY_MEMORY;
    if (!has_directory && config->is_persistence_given && config->persistence != PERSISTENCE_NONE)
        log_warning("persistence %s has no effect without a data directory: all data is lost at a stop; set --dir",
                    persistence);
    if (!has_directory && needs_log)
        log_warning("durability %s has no effect without a data directory: all data is lost at a stop; set --dir",
                    durability);
    else if (needs_log && config->durability != DURABILITY_WRITTEN && !persistence_logs(config->persistence))
        log_warning("durability %s has no effect with persistence %s, which writes no log: set persistence to "
                    "log+snapshots or log",
                    durability, persistence);
}
