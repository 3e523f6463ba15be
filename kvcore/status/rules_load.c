/* The rules about mounts that delay writers, logins, Redis clients, the history, and memory. */
#include "kvcore/base/errmsg.h"
#include "kvcore/base/limits.h"
#include "kvcore/status/rules.h"
#include "kvcore/text/duration.h"

enum {
    RECALL_SLOW_MS = 500, /* a healthy mount acknowledges a recall within milliseconds */
    HIT_RATIO_GOOD_PERCENT = 80,
    EVICTED_MISSED_PERCENT = 20,
    ALMOST_FULL_PERCENT = 90,
    FULL_PERCENT = 99,
    HELD_PERCENT = 10,
    FULL_ROOM_BYTES = 1 << 20,
};

#define MOUNT_REMEDY "Check whether its kvfs process is stopped, or its host is overloaded or cut off."
#define FULL_REMEDY  "Raise the limit with `kv config set maxmemory SIZE`, or delete keys; `kv du` shows the largest."

/* --- mounts --- */

/* An older mount has no label, and only its address tells it from the others. */
static const char *mount_subject(const char *name, const char *address)
{
    return strcmp(name, "kvfs") == 0 ? address : name;
}

/* The log has neither the label nor the address of a session, so a node learns them only when the mount reconnects. */
static struct errmsg describe_mount(const char *name, const char *address, double session)
{
    struct errmsg description = {0};
    if (mount_subject(name, address)[0])
        errmsg_append(&description, "The mount %s (%s)", name, address);
    else
        errmsg_append(&description, "A mount from before the restart or failover (session %.0f)", session);
    return description;
}

void rule_mount_blocks_writers(const struct rule_input *input)
{
    const json_t *mount = input->row;
    const char *name = row_text(mount, "client"), *address = row_text(mount, "address");
    struct rule_input about = *input;
    about.subject = mount_subject(name, address);
    if (row_number(mount, "recall_ms") >= RECALL_SLOW_MS)
        rule_report(&about,
                    "%s delays writers on %s: it has not acknowledged a recall for %s.\n" MOUNT_REMEDY
                    " Writers wait until its leases expire.",
                    describe_mount(name, address, row_number(mount, "session")).text, row_text(mount, "node"),
                    duration_format(row_number(mount, "recall_ms") * 1000).text);
}

/* The slow log also reveals delays that ended before the first poll, or between two polls. It is sorted by time. */
void rule_mount_delayed_writers(const struct rule_input *input)
{
    const json_t *slowlog = json_object_get(input->status, "slowlog");
    struct rule_input about = *input;
    for (size_t i = 0; i < json_array_size(slowlog); i++) {
        const json_t *entry = json_array_get(slowlog, i);
        const char *address = row_text(entry, "mount_address");
        double age_ms = row_number(input->status, "time_ms") - row_number(entry, "time_ms");
        about.subject = mount_subject(row_text(entry, "mount"), address);
        about.age_ms = age_ms < 1 ? 1 : age_ms;
        if (row_number(entry, "recall_us") >= RECALL_SLOW_MS * 1000 && row_number(entry, "mount_session") > 0 &&
            age_ms < STATUS_LINGER_MS && !rule_has_match(input->matches, input->kind, about.subject))
            rule_report(&about, "%s delayed writers on %s for %s: it did not acknowledge a recall.\n" MOUNT_REMEDY,
                        describe_mount(row_text(entry, "mount"), address, row_number(entry, "mount_session")).text,
                        row_text(entry, "node"), duration_format(row_number(entry, "recall_us")).text);
    }
}

/* An older node does not report whom writers wait for. A running mount renews its leases three times in each lease
 * duration, so one that has been idle for longer is suspect. */
void rule_mount_idle(const struct rule_input *input)
{
    const json_t *member = input->row, *mounts = json_object_get(input->status, "mounts");
    struct rule_input about = *input;
    for (size_t i = 0; row_number(member, "writers_waiting") > 0 && i < json_array_size(mounts); i++) {
        const json_t *mount = json_array_get(mounts, i);
        about.subject = row_text(mount, "address");
        if (row_is(mount, "node", row_text(member, "address")) && isnan(row_number(mount, "recall_ms")) &&
            row_number(mount, "idle_s") > row_number(member, "lease_ms") / 3000 + 0.5)
            rule_report(
                &about,
                "The mount %s (%s) probably delays writers on %s: they wait for a recall, and it has sent nothing for "
                "%.0f s.\n" MOUNT_REMEDY,
                row_text(mount, "client"), about.subject, row_text(mount, "node"), row_number(mount, "idle_s"));
    }
}

void rule_lease_table_full(const struct rule_input *input)
{
    double max = row_number(input->row, "leases_max");
    if (100 * row_number(input->row, "leases") / max >= FULL_PERCENT ||
        row_number(input->row, "leases_pushed_out_per_s") > 0)
        rule_report(input,
                    "The lease table of %s is full: at its limit of %.0f leases, the mounts with the most lose cached "
                    "attributes and names.\n"
                    "Find them with `kv clients`, and keep programs such as updatedb out of them, or add a shard.",
                    input->subject, max);
}

/* --- logins --- */

void rule_logins_fail(const struct rule_input *input)
{
    if (row_number(input->row, "failed_logins_per_s") > 0)
        rule_report(input,
                    "Logins at %s fail: a client has a wrong password, or fails in TLS.\n"
                    "The node's log has the client's address. Give that client the current credentials; in a store of "
                    "kv setup, with `kv setup client`.",
                    input->subject);
}

/* --- Redis clients --- */

void rule_refused_commands(const struct rule_input *input)
{
    const char *refusals = row_text(input->row, "refusals");
    if (refusals[0])
        rule_report(input,
                    "%s has recently rejected commands that a single Redis may accept, and libraries can hide the "
                    "error: %s.\n%s",
                    input->subject, refusals, row_text(input->row, "refusal_remedies"));
}

void rule_unknown_commands(const struct rule_input *input)
{
    const char *names = row_text(input->row, "unknown_commands");
    if (names[0])
        rule_report(input,
                    "Redis clients have recently sent %s commands that kvfs does not have: %s.\n"
                    "Their library may hide the error. The log names the first client of each command; change that "
                    "application, or keep it on Redis.",
                    input->subject, names);
}

/* --- the history --- */

void rule_history_short(const struct rule_input *input)
{
    double actual_ms = row_number(input->row, "history_ms"), missing_ms = row_number(input->row, "history_missing_ms");
    if (missing_ms > 0)
        rule_report(input,
                    "The history of %s goes back only %s instead of %s, for lack of space.\n"
                    "If its disk has been full, free disk space, or lower keep-history. Otherwise set keep-history "
                    "to a duration, because auto uses at most four times maxmemory.",
                    input->subject, duration_format(1000 * actual_ms).text,
                    duration_format(1000 * (actual_ms + missing_ms)).text);
}

/* --- memory --- */

/* If so, the evictions and rejections of the last interval happened at the old limit, and say nothing about the new. */
static bool was_limit_raised(const json_t *member, const json_t *previous)
{
    const json_t *shards = json_object_get(previous, "shards");
    for (size_t i = 0; i < json_array_size(shards); i++) {
        const json_t *members = json_object_get(json_array_get(shards, i), "members");
        const json_t *before = row_find(members, "address", row_text(member, "address"));
        if (before)
            return row_number(member, "max_bytes") > row_number(before, "max_bytes");
    }
    return false;
}

/* Returns a sentence that starts the remedy for a full shard if another one is at most half as full, or else "". */
static const char *imbalance_hint(const json_t *status, const json_t *member)
{
    const json_t *shards = json_object_get(status, "shards");
    double fill = row_number(member, "used_bytes") / row_number(member, "max_bytes");
    for (size_t i = 0; row_is(status, "kind", "cluster") && i < json_array_size(shards); i++) {
        const json_t *primary = rule_primary(json_array_get(shards, i));
        if (row_number(primary, "used_bytes") / row_number(primary, "max_bytes") <= fill / 2)
            return "Other shards have room: `kv cluster check` names the cause, and the command that uses them. ";
    }
    return "";
}

/* Returns a sentence that names the holder of unlinked files, or "" if those use little memory. Several clients may
 * hold one file, so the text has no sum. */
static struct errmsg describe_holder(const struct rule_input *input)
{
    const json_t *largest = NULL, *holder;
    struct errmsg text = {0};
    double bytes = 0;
    size_t count = 0;
    for (size_t i = 0; (holder = json_array_get(json_object_get(input->status, "holders"), i)); i++) {
        if (!row_is(holder, "node", input->subject))
            continue;
        largest = largest ? largest : holder;
        bytes += row_number(holder, "held_bytes");
        count++;
    }
    if (!(100 * bytes / row_number(input->row, "used_bytes") >= HELD_PERCENT))
        return text;
    errmsg_append(&text, " Removed files are still open: %s (%s) holds %s of them", row_text(largest, "client"),
                  row_text(largest, "address"), rule_size(largest, "held_bytes").text);
    if (count > 1)
        errmsg_append(&text, ", and is the largest of %zu holders", count);
    errmsg_append(&text, ".");
    return text;
}

static const char *holder_hint(const struct rule_input *input)
{
    return describe_holder(input).text[0] ? "Close those files; `lsof +L1` on the holder's host names the programs. "
                                          : "";
}

/* A low hit ratio alone is no evidence: more memory does not help with keys that are read only once. */
void rule_cache_too_small(const struct rule_input *input)
{
    const json_t *member = input->row;
    double missed_percent = 100 * row_number(member, "evicted_missed_ratio");
    double evictions = row_number(member, "maxmemory_evictions_per_s");
    bool hits_well = 100 * row_number(member, "hit_ratio") >= HIT_RATIO_GOOD_PERCENT;
    if (evictions > 0 && missed_percent >= EVICTED_MISSED_PERCENT && !hits_well &&
        !was_limit_raised(member, input->previous))
        rule_report(input,
                    "The cache on %s is too small: at its limit of %s it evicts %.*f keys/s, and %.0f%% of them are "
                    "soon needed again.%s\n"
                    "%s%sRaise the limit with `kv config set maxmemory SIZE`, add a shard, or store less.",
                    input->subject, rule_size(member, "max_bytes").text, evictions < 1 ? 2 : 0, evictions,
                    missed_percent, describe_holder(input).text, holder_hint(input),
                    imbalance_hint(input->status, member));
}

void rule_entry_dissolved(const struct rule_input *input)
{
    double count = row_number(input->row, "dissolved_entries");
    if (count > 0)
        rule_report(input,
                    "The cache on %s could not keep %.0f %s whole, so a package may lack files.\n"
                    "Search the node's log for 'one package'. If a directory there is one package, remove it, and "
                    "raise maxmemory or the limit above it. A tool's whole cache needs no action.",
                    input->subject, count, count == 1 ? "directory" : "directories");
}

static double used_percent(const json_t *member)
{
    return 100 * row_number(member, "used_bytes") / row_number(member, "max_bytes");
}

static bool is_almost_full(const json_t *member)
{
    return row_is(member, "policy", "noeviction") && row_is(member, "role", "primary") &&
           isfinite(used_percent(member)) && used_percent(member) >= ALMOST_FULL_PERCENT;
}

/* A node that has rejected writes and still has no room counts even if no client has tried in the last interval. */
static bool is_full(const struct rule_input *input)
{
    const json_t *member = input->row;
    double room = row_number(member, "max_bytes") - row_number(member, "used_bytes");
    if (row_number(member, "rejected_per_s") > 0 && !was_limit_raised(member, input->previous))
        return true;
    return row_number(member, "rejected") > 0 && is_almost_full(member) &&
           (used_percent(member) >= FULL_PERCENT || room < FULL_ROOM_BYTES);
}

void rule_store_full(const struct rule_input *input)
{
    const json_t *member = input->row;
    if (is_full(input))
        rule_report(input, "%s is full and rejects writes: it uses %s of %s, and its policy %s %s.%s\n%s%s" FULL_REMEDY,
                    rule_title(input->shard, member).text, rule_size(member, "used_bytes").text,
                    rule_size(member, "max_bytes").text, row_text(member, "policy"),
                    row_is(member, "policy", "noeviction") ? "evicts nothing" : "finds nothing to evict",
                    describe_holder(input).text, holder_hint(input), imbalance_hint(input->status, member));
}

void rule_store_almost_full(const struct rule_input *input)
{
    const json_t *member = input->row;
    if (is_almost_full(member) && !is_full(input))
        rule_report(input, "%s is %.0f%% full: it uses %s of %s, and rejects writes at the limit.%s\n%s%s" FULL_REMEDY,
                    rule_title(input->shard, member).text, used_percent(member), rule_size(member, "used_bytes").text,
                    rule_size(member, "max_bytes").text, describe_holder(input).text, holder_hint(input),
                    imbalance_hint(input->status, member));
}

/* A directory that evicts is meant to be at its limit. */
static bool is_directory_full(const json_t *limit)
{
    if (row_number(limit, "rejected_per_s") > 0 || row_number(limit, "used_ratio") > 1)
        return true;
    if (row_number(limit, "evicted") > 0)
        return false;
    return row_number(limit, "rejected") > 0 && 100 * row_number(limit, "used_ratio") >= ALMOST_FULL_PERCENT;
}

void rule_directory_full(const struct rule_input *input)
{
    const json_t *limit;
    struct rule_input about = *input;
    for (size_t i = 0; (limit = json_array_get(json_object_get(input->status, "limits"), i)); i++) {
        about.subject = row_text(limit, "directory");
        if (is_directory_full(limit))
            rule_report(&about,
                        "The directory '%s' rejects writes for its limit: it uses %s of %s.\n"
                        "Delete files there, or raise the limit with `kv policy --limit SIZE DIR`.",
                        about.subject, rule_size(limit, "used_bytes").text, rule_size(limit, "max_bytes").text);
    }
}
