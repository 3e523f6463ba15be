/* Only primaries count, because a replica applies its primary's evictions and starts none of its own.
 *
 * The check is advisory. It leaves out a node that is down, does not report its memory, or rejects the change. The
 * command itself then reports what is wrong.
 */
#include "kvcore/cli/cmd/shrink_check.h"

#include "kvcore/cli/cmd/config_run.h"
#include "kvcore/cli/cmd/shrink_estimate.h"
#include "kvcore/cli/common/prompt.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/status/row.h"
#include "kvcore/text/progress.h"

#include <stdio.h>

#define MAX_SETTING    "maxmemory"
#define POLICY_SETTING "maxmemory-policy"

enum { VALUE_BYTES = 64 }; /* for a size or the name of a policy */

/* The effect of the change on all primaries. */
struct totals {
    uint64_t stored_bytes, evicted_bytes;
    uint64_t max_bytes; /* the lowest new limit of a primary that evicts */
    size_t shard_count;
};

/* Finds the last entry that sets or resets the setting, because that one takes effect. */
static bool find_entry(struct bytes entries, const char *name, struct saved_entry *ret_entry)
{
    bool is_found = false;
    for (struct saved_entry entry; saved_state_next(&entries, &entry);) {
        bool is_setting = saved_entry_is(&entry, "set") || saved_entry_is(&entry, "-set");
        if (is_setting && bytes_equal(entry.name, bytes_of(name))) {
            *ret_entry = entry;
            is_found = true;
        }
    }
    return is_found;
}

/* Fills in the node's present state. Returns false for a replica, and for a daemon that does not report its memory. */
static bool query_primary(struct config_run *run, size_t index, struct shrink_node *ret_node)
{
    const struct kv_request request = {.op = KV_OP_INFO};
    const struct kv_reply *info = json_array_size(run->targets) ? cluster_call(&run->admin, config_run_name(run, index),
                                                                               &request, CLUSTER_QUERY_MS)
                                                                : cli_call(run->cli, &request);
    if (info->error || bytes_equal(kv_reply_text(info, "replication.role"), bytes_of("replica")))
        return false;

    uint64_t used_bytes = kv_reply_number(info, "memory.used_bytes");
    uint64_t not_counted_bytes = kv_reply_number(info, "memory.not_counted_bytes");
    if (used_bytes <= not_counted_bytes)
        return false;

    char policy[VALUE_BYTES];
    *ret_node = (struct shrink_node){.stored_bytes = used_bytes - not_counted_bytes,
                                     .has_expiring_files = kv_reply_number(info, "keyspace.expiring") > 0,
                                     .before.max_bytes = kv_reply_number(info, "memory.max_bytes")};
    shrink_estimate_set_policy(&ret_node->before, reply_text(info, "memory.policy", policy, sizeof policy));
    ret_node->after = ret_node->before;

    uint64_t size_bytes = kv_reply_number(info, "bucket.size_bytes");
    uint64_t unmovable_bytes = kv_reply_number(info, "bucket.unmovable_bytes");
    if (size_bytes > unmovable_bytes) {
        ret_node->stored_bytes = size_bytes;
        ret_node->movable_bytes = size_bytes - unmovable_bytes;
    }
    return true;
}

/* Finds the value that the change gives to a setting of this node. Returns false if the change does not name it. */
static bool query_new_value(struct config_run *run, size_t index, const struct shrink_check *check, const char *name,
                            char ret_value[VALUE_BYTES])
{
    struct saved_entry entry;
    if (!find_entry(check->entries, name, &entry))
        return false;

    snprintf(ret_value, VALUE_BYTES, "%.*s", (int)entry.value.len, entry.value.data);
    if (check->temporary_lines.len)
        return true;

    /* The node's own value applies after a reset, and overrides a saved one if it is on the command line. An earlier
     * release does not report it, and the empty value then evicts nothing. */
    json_t *rows = rows_json(config_run_call(run, index, "saved-base", entry.name));
    const json_t *base = json_array_get(rows, 0);
    if (saved_entry_is(&entry, "-set") || row_integer(base, "is_on_command_line"))
        snprintf(ret_value, VALUE_BYTES, "%s", row_text(base, "value"));
    json_decref(rows);
    return true;
}

static bool accepts_change(struct config_run *run, size_t index, const struct shrink_check *check)
{
    if (check->temporary_lines.len)
        return !config_run_call(run, index, "check", check->temporary_lines)->error;
    return !config_run_call(run, index, "saved-check", check->entries)->error;
}

static void add_node(struct config_run *run, size_t index, const struct shrink_check *check, struct totals *totals)
{
    struct shrink_node node;
    if (!query_primary(run, index, &node) || !accepts_change(run, index, check))
        return;

    char value[VALUE_BYTES];
    if (query_new_value(run, index, check, MAX_SETTING, value))
        shrink_estimate_set_max(&node.after, value);
    if (query_new_value(run, index, check, POLICY_SETTING, value))
        shrink_estimate_set_policy(&node.after, value);

    uint64_t evicted_bytes = shrink_estimate_bytes(&node);
    totals->stored_bytes += node.stored_bytes;
    totals->evicted_bytes += evicted_bytes;
    totals->shard_count++;
    if (evicted_bytes && (!totals->max_bytes || node.after.max_bytes < totals->max_bytes))
        totals->max_bytes = node.after.max_bytes;
}

static void warn(const struct cli *cli, const struct totals *totals)
{
    cli_error(cli, "warning: with a maxmemory of %s%s, this change evicts up to %s of the %s stored",
              progress_size(totals->max_bytes).text, totals->shard_count > 1 ? " per shard" : "",
              progress_size(totals->evicted_bytes).text, progress_size(totals->stored_bytes).text);
}

int shrink_check_run(struct cli *cli, const struct shrink_check *check)
{
    struct saved_entry entry;
    if (!find_entry(check->entries, MAX_SETTING, &entry) && !find_entry(check->entries, POLICY_SETTING, &entry))
        return EXIT_OK;

    struct config_run run;
    struct totals totals = {0};
    int exit_code = config_run_open(&run, cli, check->is_one_node);
    for (size_t i = 0; exit_code == EXIT_OK && i < config_run_count(&run); i++)
        add_node(&run, i, check, &totals);
    config_run_close(&run);

    if (!shrink_estimate_needs_warning(totals.stored_bytes, totals.evicted_bytes))
        return exit_code;

    warn(cli, &totals);
    return prompt_is_possible() ? prompt_confirm(cli, "continue and evict?") : EXIT_OK;
}
