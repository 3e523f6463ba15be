/* The rules about a cluster's slot map, its migrations, and the nodes that serve its shards. */
#include "kvcore/base/limits.h"
#include "kvcore/status/rules.h"

static double number_of(const struct rule_input *input) { return row_number(input->shard, "number"); }

static const json_t *cluster_of(const struct rule_input *input) { return json_object_get(input->status, "cluster"); }

/* --- the map --- */

static void report_slots(const struct rule_input *input, const char *field, const char *problem)
{
    struct rule_input about = *input;
    about.subject = row_text(cluster_of(input), field);
    if (about.subject[0])
        rule_report(&about,
                    "The slots %s %s.\n`kv cluster rebalance` sends the map to the primaries; check that they can "
                    "reach the sentinels.",
                    about.subject, problem);
}

void rule_slot_owners(const struct rule_input *input)
{
    report_slots(input, "unserved_slots", "are not served by any shard");
    report_slots(input, "contested_slots", "are claimed by more than one shard");
}

void rule_map_unreadable(const struct rule_input *input)
{
    const char *error = row_text(cluster_of(input), "error");
    if (error[0])
        rule_report(input,
                    "Cannot read the slot map, so no slot can migrate and no shard can fail over: %s.\n"
                    "Start the sentinels that are down; `kv sentinel status` shows their state.",
                    error);
}

/* While the register advances, a node can get a newer map between the sentinel's reply and its own. */
void rule_map_outdated(const struct rule_input *input)
{
    double used = row_number(input->shard, "map"), stored = row_number(cluster_of(input), "map");
    if (used > stored && !(stored > row_number(json_object_get(input->previous, "cluster"), "map")))
        rule_report(input,
                    "Shard %.0f uses map %.0f, but the sentinels have only map %.0f.\n"
                    "Check whether their state was restored from a backup.",
                    number_of(input), used, stored);
}

/* --- shards --- */

void rule_shard_lost(const struct rule_input *input)
{
    double slots = row_number(input->shard, "slots");
    if (row_flag(input->shard, "foreign"))
        rule_report(
            input,
            "The node %s is not shard %.0f, which has %.0f slots: it has not joined yet, or has lost its data.\n%s",
            row_text(input->shard, "primary"), number_of(input), slots,
            slots > 0 ? "Start it with its data, or abandon the data with `kv cluster add --force ADDRESS`."
                      : "Repeat `kv cluster add`.");
}

void rule_two_primaries(const struct rule_input *input)
{
    const json_t *servers = json_object_get(input->shard, "served_by");
    if (json_array_size(servers) > 1)
        rule_report(input,
                    "The nodes %s and %s both serve shard %.0f, each with its own data.\n"
                    "Stop one, and start it with an empty directory.",
                    json_string_value(json_array_get(servers, 0)), json_string_value(json_array_get(servers, 1)),
                    number_of(input));
}

static bool is_served(const json_t *shard) { return json_array_size(json_object_get(shard, "served_by")) > 0; }

void rule_no_failover(const struct rule_input *input)
{
    if (!is_served(input->shard) || row_flag(input->shard, "enrolled"))
        return;
    if (json_array_size(json_object_get(input->shard, "members")) == 1)
        rule_report(input,
                    "Shard %.0f has a single node and would not survive its loss.\n"
                    "`kv cluster add %s,REPLICA` adds a replica.",
                    number_of(input), row_text(input->shard, "primary"));
    else
        rule_report(input,
                    "No sentinels monitor shard %.0f, so it would not fail over.\n`kv sentinel status` shows why.",
                    number_of(input));
}

void rule_rename_stalled(const struct rule_input *input)
{
    const char *error = row_text(input->shard, "rename_error");
    if (error[0])
        rule_report(input,
                    "Shard %.0f cannot complete a cross-shard rename: %s.\n"
                    "Make sure that its primary can reach the target shard.",
                    number_of(input), error);
}

void rule_spread_unfinished(const struct rule_input *input)
{
    if (row_number(input->shard, "pins") > 0)
        rule_report(input,
                    "Shard %.0f has pinned directories for a `kv cluster spread` that has not finished, so they cannot "
                    "be renamed or removed.\nRepeat that command, or wait %d s for the shard to release them, which "
                    "needs the sentinels.",
                    number_of(input), SPREAD_PIN_MS / 1000);
}

/* --- migrations --- */

/* A source may wait for one lease duration, until the leases of an unresponsive mount have expired. */
static bool is_stuck(const json_t *shard, const json_t *migration)
{
    return !is_served(shard) ||
           row_number(migration, "stalled_ms") >= row_sum(CONVERGE_MS, row_number(rule_primary(shard), "lease_ms"));
}

void rule_migration_stuck(const struct rule_input *input)
{
    const json_t *migration = json_object_get(input->shard, "migration");
    const json_t *source = rule_primary(input->shard);
    bool is_observable = !row_is(source, "state", "unreachable") && !row_is(source, "state", "connecting") &&
                         !row_flag(source, "restricted");
    if (migration && is_observable && is_stuck(input->shard, migration))
        rule_report(input,
                    "The migration from shard %.0f to shard %.0f is stuck because its source %s.\n"
                    "`kv cluster cancel %.0f` cancels it.",
                    number_of(input), row_number(migration, "to"),
                    is_served(input->shard) ? "makes no progress" : "is not serving", number_of(input));
}

/* Also matches in the first status, where the progress is unknown, so that a check polls again. */
void rule_migration_stalled(const struct rule_input *input)
{
    const json_t *migration = json_object_get(input->shard, "migration");
    if (migration && !is_stuck(input->shard, migration) && row_number(migration, "stalled_ms") != 0)
        rule_report(input,
                    "The migration from shard %.0f to shard %.0f makes no progress.\n"
                    "If it stays stuck, `kv cluster cancel %.0f` cancels it.",
                    number_of(input), row_number(migration, "to"), number_of(input));
}

void rule_migration_advances(const struct rule_input *input)
{
    const json_t *migration = json_object_get(input->shard, "migration");
    if (is_served(input->shard) && row_number(migration, "stalled_ms") == 0)
        rule_report(input, "%.0f slots are moving from shard %.0f to shard %.0f", row_number(migration, "slots"),
                    number_of(input), row_number(migration, "to"));
}
