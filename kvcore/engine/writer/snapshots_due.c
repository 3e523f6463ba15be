/* Parses the `save` rules, and decides when a snapshot is due. This file does no I/O. */
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/engine/writer/snapshots.h"

#include <stdlib.h>

#define SEPARATORS " \t:" /* colons are for mount options, where a space is hard to write */

/* A log that is smaller than the data consists mostly of new data. A snapshot would write all of it a second time, and
 * save no disk space. */
static bool has_log_grown(const struct snapshots_state *state)
{
    return state->log_bytes > SNAPSHOTS_GROWTH_BYTES && state->log_bytes > state->data_bytes &&
           state->log_bytes / SNAPSHOTS_GROWTH_FACTOR > state->last_bytes;
}

static bool matches_rule(const struct snapshot_policy *policy, const struct snapshots_state *state, int64_t now_ms)
{
    uint64_t changes = state->index - state->last_index, seconds = (uint64_t)(now_ms - state->last_ms) / 1000;
    for (unsigned i = 0; i < policy->rule_count; i++)
        if (changes >= policy->rules[i].changes && seconds >= policy->rules[i].seconds)
            return true;
    return false;
}

enum snapshot_reason snapshots_due(const struct snapshot_policy *policy, const struct snapshots_state *state,
                                   int64_t now_ms)
{
    if (snapshots_failed_recently(state, now_ms))
        return SNAPSHOT_NOT_DUE;
    if (state->log_failed)
        return SNAPSHOT_REPAIR;
    if (state->index == state->last_index)
        return SNAPSHOT_NOT_DUE;
    if (state->requested && state->requested_index > state->last_index)
        return SNAPSHOT_REQUESTED;
    if (matches_rule(policy, state, now_ms))
        return SNAPSHOT_RULE;
    if (state->is_disk_short)
        return SNAPSHOT_DISK_SPACE;
    return has_log_grown(state) ? SNAPSHOT_GROWTH : SNAPSHOT_NOT_DUE;
}

/* Parses one number of the rules, and advances *text past it. */
static bool parse_number(const char **text, uint64_t *ret_number)
{
    const char *at = *text + strspn(*text, SEPARATORS);
    char *end;
    errno = 0;
    unsigned long long number = strtoull(at, &end, 10);
    if (*at < '0' || *at > '9' || errno || number == 0 || number > UINT32_MAX || (*end && !strchr(SEPARATORS, *end)))
        return false;
    *text = end + strspn(end, SEPARATORS);
    *ret_number = number;
    return true;
}

int snapshot_rules_parse(struct snapshot_policy *policy, const char *text, struct errmsg *errmsg)
{
    struct snapshot_rule rules[SNAPSHOT_RULES_MAX] = {0};
    unsigned count = 0;
    for (const char *at = text + strspn(text, SEPARATORS); *at; count++) {
        if (count == SNAPSHOT_RULES_MAX)
            return errmsg_set(errmsg, -EINVAL, "save takes at most %d rules", SNAPSHOT_RULES_MAX);
        if (!parse_number(&at, &rules[count].seconds) || !parse_number(&at, &rules[count].changes))
            return errmsg_set(
                errmsg, -EINVAL,
                "save takes pairs of seconds and writes, such as \"900 1 60 10000\", or \"\" for none; not '%s'", text);
    }
    memcpy(policy->rules, rules, count * sizeof *rules);
    policy->rule_count = count;
    return 0;
}
