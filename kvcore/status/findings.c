#include "kvcore/status/findings.h"

#include "kvcore/base/limits.h"
#include "kvcore/status/row.h"
#include "kvcore/text/duration.h"
#include "kvcore/text/progress.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    RECALL_SLOW_MS = 500, /* a healthy mount acknowledges a recall within milliseconds */
    LAG_MS = 250,
    LOOKUPS_MIN_PER_S = 5, /* fewer lookups give no meaningful hit ratio */
    HIT_RATIO_LOW_PERCENT = 80,
    ALMOST_FULL_PERCENT = 90,
};

#define MOUNT_REMEDY                                                                                                   \
    "Check whether its kvfs process is stopped, or its host is overloaded or cut off. Writers wait until its leases "  \
    "expire."

/* One finding. `kind` and `subject` identify it across statuses. */
struct finding {
    const char *level, *kind, *subject;
    double age_ms; /* above 0 if it has already ended */
};

static json_t *find(const json_t *findings, const char *kind, const char *subject)
{
    for (size_t i = 0; i < json_array_size(findings); i++) {
        json_t *row = json_array_get(findings, i);
        if (row_is(row, "kind", kind) && row_is(row, "subject", subject))
            return row;
    }
    return NULL;
}

/* Appends a finding. The formatted text is the cause, a newline, and the remedy. */
__attribute__((format(printf, 3, 4))) static void add(json_t *findings, struct finding finding, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    json_t *both = json_vsprintf(format, args);
    va_end(args);
    const char *text = both ? json_string_value(both) : "";
    size_t len = strcspn(text, "\n");
    json_array_append_new(findings, json_pack("{s:s,s:s,s:s,s:b,s:I,s:s%,s:s}", "level", finding.level, "kind",
                                              finding.kind, "subject", finding.subject, "active", !finding.age_ms,
                                              "age_ms", (json_int_t)finding.age_ms, "text", text, len, "remedy",
                                              text + len + (text[len] == '\n')));
    json_decref(both);
}

static struct size_text size_of(const json_t *row, const char *field)
{
    return progress_size((uint64_t)json_integer_value(json_object_get(row, field)));
}

/* --- mounts --- */

/* An older mount has no label, and only its address tells it from the others. */
static const char *mount_subject(const char *name, const char *address)
{
    return strcmp(name, "kvfs") == 0 ? address : name;
}

static void add_blocking_mounts(json_t *findings, const json_t *mounts)
{
    for (size_t i = 0; i < json_array_size(mounts); i++) {
        const json_t *mount = json_array_get(mounts, i);
        const char *address = row_text(mount, "address"), *subject = mount_subject(row_text(mount, "client"), address);
        if (row_number(mount, "recall_ms") >= RECALL_SLOW_MS)
            add(findings, (struct finding){"danger", "mount-delays-writers", subject, 0},
                "The mount %s (%s) delays writers on %s: it has not acknowledged a recall for %s.\n" MOUNT_REMEDY,
                row_text(mount, "client"), address, row_text(mount, "node"),
                duration_format(row_number(mount, "recall_ms") * 1000).text);
    }
}

/* The slow log also reveals delays that ended before the first poll, or between two polls. It is sorted by time. */
static void add_past_delays(json_t *findings, const json_t *status)
{
    const json_t *slowlog = json_object_get(status, "slowlog");
    for (size_t i = 0; i < json_array_size(slowlog); i++) {
        const json_t *entry = json_array_get(slowlog, i);
        const char *address = row_text(entry, "mount_address"),
                   *subject = mount_subject(row_text(entry, "mount"), address);
        double age_ms = row_number(status, "time_ms") - row_number(entry, "time_ms");
        if (row_number(entry, "recall_us") >= RECALL_SLOW_MS * 1000 && row_number(entry, "mount_session") > 0 &&
            age_ms < STATUS_LINGER_MS && !find(findings, "mount-delays-writers", subject))
            add(findings, (struct finding){"warning", "mount-delays-writers", subject, age_ms < 1 ? 1 : age_ms},
                "The mount %s (%s) delayed writers on %s for %s: it did not acknowledge a recall.\n" MOUNT_REMEDY,
                row_text(entry, "mount"), address, row_text(entry, "node"),
                duration_format(row_number(entry, "recall_us")).text);
    }
}

/* An older node does not report whom writers wait for. A running mount renews its leases three times in each lease
 * duration, so one that has been idle for longer is suspect. */
static void add_idle_mounts(json_t *findings, const json_t *mounts, const json_t *member)
{
    for (size_t i = 0; row_number(member, "writers_waiting") > 0 && i < json_array_size(mounts); i++) {
        const json_t *mount = json_array_get(mounts, i);
        const char *address = row_text(mount, "address");
        if (row_is(mount, "node", row_text(member, "address")) && isnan(row_number(mount, "recall_ms")) &&
            row_number(mount, "idle_s") > row_number(member, "lease_ms") / 3000 + 0.5)
            add(findings, (struct finding){"danger", "mount-delays-writers", address, 0},
                "The mount %s (%s) probably delays writers on %s: they wait for a recall, and it has sent nothing for "
                "%.0f s.\n" MOUNT_REMEDY,
                row_text(mount, "client"), address, row_text(mount, "node"), row_number(mount, "idle_s"));
    }
}

/* --- members --- */

/* Such as "The replica 10.0.0.2:7400 of shard-1". */
struct title {
    char text[700];
};

static struct title title_of(const json_t *shard, const json_t *daemon)
{
    struct title title;
    const char *name = row_is(shard, "name", row_text(daemon, "address")) ? "" : row_text(shard, "name");
    bool is_alone = shard && !json_is_boolean(json_object_get(daemon, "in_sync"));
    snprintf(title.text, sizeof title.text, "The %s %s%s%s", is_alone ? "node" : row_text(daemon, "role"),
             row_text(daemon, "address"), name[0] ? " of " : "", name);
    return title;
}

/* Such as "lags by 120 records (3.1 s) and is out of sync"; empty if the member is not behind. */
static struct title lag_of(const json_t *member)
{
    struct title lag = {""};
    char time[32] = "";
    double records = row_number(member, "behind_records"), ms = row_number(member, "behind_ms");
    bool is_out = row_is(member, "role", "replica") && json_is_false(json_object_get(member, "in_sync"));
    const char *effect = is_out ? " and is out of sync" : row_flag(member, "in_sync") ? " and delays writers" : "";
    if (ms > 0)
        snprintf(time, sizeof time, " (%s)", duration_format(ms * 1000).text);
    if (records > 0 && (is_out || ms >= LAG_MS))
        snprintf(lag.text, sizeof lag.text, "lags by %.0f record%s%s%s", records, records == 1 ? "" : "s", time,
                 effect);
    else if (is_out)
        snprintf(lag.text, sizeof lag.text, "is out of sync");
    return lag;
}

/* `shard` is NULL for a proxy or a sentinel. */
static void check_reachability(json_t *findings, const json_t *shard, const json_t *daemon)
{
    const char *address = row_text(daemon, "address"), *error = row_text(daemon, "error");
    struct title title = title_of(shard, daemon), lag = lag_of(daemon);
    bool is_silent = row_is(daemon, "error_code", "ETIMEDOUT");
    if (row_is(daemon, "state", "unreachable"))
        add(findings, (struct finding){"warning", "unreachable", address, 0},
            "%s is running, but cannot be polled from here: %s.\nCheck that this address is reachable, and that the "
            "same login and TLS settings are valid there, with the permission `monitor`.",
            title.text, error);
    if (row_is(daemon, "state", "down"))
        add(findings,
            (struct finding){row_is(daemon, "role", "primary") ? "danger" : "warning", "member-down", address, 0},
            "%s is down: %s.%s%s%s\n%s%s", title.text, error, lag.text[0] ? " It " : "", lag.text,
            lag.text[0] ? "." : "",
            is_silent ? "Check whether its process is stopped, its disk stalls, or its host is overloaded or cut off."
                      : "Read its log, and start it again.",
            row_is(daemon, "role", "replica") ? " If it is lost, remove it with `kv forget`." : "");
    if (row_flag(daemon, "restricted"))
        add(findings, (struct finding){"warning", "unreachable", address, 0},
            "%s does not show its clients and slow requests to this user.\nGive the user the permission `monitor`.",
            title.text);
}

static void check_lag(json_t *findings, const json_t *shard, const json_t *member)
{
    const struct finding finding = {"warning", "replica-lags", row_text(member, "address"), 0};
    struct title title = title_of(shard, member), lag = lag_of(member);
    if (!lag.text[0] || row_is(member, "state", "down") || row_is(member, "state", "connecting"))
        return;
    if (row_is(member, "state", "copying") || row_is(member, "state", "loading"))
        add(findings, finding, "%s %s: it is %s.\nWait until it has finished. It cannot take over before then.",
            title.text, lag.text, row_is(member, "state", "copying") ? "receiving a full sync" : "loading its data");
    else if (row_text(member, "note")[0])
        add(findings, finding, "%s %s: %s.\n`kv replicas` shows its state, and its log has the details.", title.text,
            lag.text, row_text(member, "note"));
    else if (row_is(member, "state", "following") || row_is(member, "state", "joining") || !row_flag(member, "up"))
        add(findings, finding,
            "%s %s: it receives or stores writes more slowly than the primary.\nCheck its disk and CPU, and the "
            "network between it and the primary.",
            title.text, lag.text);
    else
        add(findings, finding,
            "%s %s: it is running, but is not connected to the primary.\nCheck the network between the two. Its log "
            "has the reason.",
            title.text, lag.text);
}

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
        const json_t *primary = row_find(json_object_get(json_array_get(shards, i), "members"), "role", "primary");
        if (row_number(primary, "used_bytes") / row_number(primary, "max_bytes") <= fill / 2)
            return "Other shards have room: `kv cluster check` names the cause, and the command that uses them. ";
    }
    return "";
}

static void check_memory(json_t *findings, const json_t *shard, const json_t *member, const char *hint)
{
    const char *address = row_text(member, "address");
    struct title title = title_of(shard, member);
    double percent = 100 * row_number(member, "used_bytes") / row_number(member, "max_bytes");
    double lookups = row_number(member, "hits_per_s") + row_number(member, "misses_per_s");
    double hit_percent = 100 * row_number(member, "hit_ratio"), evictions = row_number(member, "evictions_per_s");
    bool evicts = !row_is(member, "policy", "noeviction");
    if (evictions > 0 && lookups >= LOOKUPS_MIN_PER_S && hit_percent < HIT_RATIO_LOW_PERCENT)
        add(findings, (struct finding){"warning", "cache-too-small", address, 0},
            "The cache on %s is too small: at its limit of %s it evicts %.*f keys/s, and only %.0f%% of reads hit.\n"
            "%sRaise the limit with `kv config set maxmemory SIZE`, add a shard, or store less.",
            address, size_of(member, "max_bytes").text, evictions < 1 ? 2 : 0, evictions, hit_percent, hint);
    if (row_number(member, "rejected_per_s") > 0)
        add(findings, (struct finding){"danger", "store-full", address, 0},
            "%s is full and rejects writes: it uses %s of %s, and its policy %s %s.\n"
            "%sRaise the limit with `kv config set maxmemory SIZE`, or delete keys; `kv du` shows the largest.",
            title.text, size_of(member, "used_bytes").text, size_of(member, "max_bytes").text,
            row_text(member, "policy"), evicts ? "finds nothing to evict" : "evicts nothing", hint);
    else if (!evicts && isfinite(percent) && percent >= ALMOST_FULL_PERCENT && row_is(member, "role", "primary"))
        add(findings, (struct finding){"warning", "store-full", address, 0},
            "%s is %.0f%% full: it uses %s of %s, and rejects writes at the limit.\n"
            "%sRaise the limit with `kv config set maxmemory SIZE`, or delete keys; `kv du` shows the largest.",
            title.text, percent, size_of(member, "used_bytes").text, size_of(member, "max_bytes").text, hint);
}

static void check_disk(json_t *findings, const json_t *shard, const json_t *member)
{
    const char *address = row_text(member, "address");
    if (row_text(member, "log_error")[0])
        add(findings, (struct finding){"danger", "log-failed", address, 0},
            "%s cannot write its log, and rejects writes: %s.\nFree space on its disk, or repair the disk.",
            title_of(shard, member).text, row_text(member, "log_error"));
    if (row_text(member, "snapshot_error")[0])
        add(findings, (struct finding){"warning", "snapshot-failed", address, 0},
            "%s failed to write a snapshot: %s.\nFree space on its disk, or repair the disk.",
            title_of(shard, member).text, row_text(member, "snapshot_error"));
}

static void check_shard(json_t *findings, const json_t *shard, bool is_complete)
{
    const json_t *members = json_object_get(shard, "members"), *primary = row_find(members, "role", "primary");
    const char *name = row_text(shard, "name"), *note = row_text(shard, "note");
    const struct finding finding = {"danger", "shard-down", name, 0};
    double in_sync = 0;
    for (size_t i = 0; i < json_array_size(members); i++)
        in_sync += row_flag(json_array_get(members, i), "in_sync");
    if (is_complete && row_is(primary, "state", "serving") && in_sync && in_sync < row_number(primary, "min_in_sync"))
        add(findings, (struct finding){"danger", "too-few-in-sync", name, 0},
            "%s rejects writes: min-in-sync is %.0f, but only %.0f member%s in sync.\nBring a replica back, or lower "
            "the setting with `kv config set min-in-sync N`.",
            title_of(shard, primary).text, row_number(primary, "min_in_sync"), in_sync, in_sync == 1 ? " is" : "s are");
    if (!row_is(shard, "state", "down") && !row_is(shard, "state", "failing-over"))
        return;
    if (row_is(primary, "state", "loading"))
        add(findings, finding, "%s serves no clients: it is loading its data.\nWait until it has finished.",
            title_of(shard, primary).text);
    else if (json_array_size(members) != 1 || row_flag(primary, "up"))
        add(findings, finding, "The shard %s%shas no serving primary%s%s.\n%s", name, name[0] ? " " : "",
            note[0] ? ": " : "", note,
            row_flag(shard, "monitored")
                ? "The sentinels promote a replica if they can; `kv sentinel status` shows what they wait for."
                : "Start the members that are down. If the primary is lost, run `kv promote` on an in-sync replica.");
}

/* --- the list --- */

/* Unless it reports a fault, a check is about what the next failure would cause, which is no danger yet. */
static void add_checks(json_t *findings, const json_t *checks)
{
    for (size_t i = 0; i < json_array_size(checks); i++) {
        const json_t *check = json_array_get(checks, i);
        const char *shard = row_text(check, "shard");
        if (!row_is(check, "level", "ok"))
            add(findings, (struct finding){row_flag(check, "fault") ? "danger" : "warning", "sentinel-check", shard, 0},
                "%s%s%s", shard, shard[0] ? ": " : "", row_text(check, "text"));
    }
}

static void add_lingering(json_t *findings, const json_t *status, const json_t *previous)
{
    const json_t *earlier = json_object_get(previous, "findings");
    double elapsed_ms = row_number(status, "time_ms") - row_number(previous, "time_ms");
    for (size_t i = 0; i < json_array_size(earlier); i++) {
        const json_t *row = json_array_get(earlier, i);
        const char *kind = row_text(row, "kind"), *subject = row_text(row, "subject");
        double age_ms = row_number(row, "age_ms") + (elapsed_ms > 1 ? elapsed_ms : 1);
        if (age_ms < STATUS_LINGER_MS && !find(findings, kind, subject) && strcmp(kind, "sentinel-check") != 0 &&
            strcmp(kind, "unreachable") != 0)
            add(findings, (struct finding){"warning", kind, subject, age_ms}, "%s\n%s", row_text(row, "text"),
                row_text(row, "remedy"));
    }
}

/* Sorts active findings first, by level, and then those that have ended, newest first. The sentinels' checks are mostly
 * about the setup and would hide the cause of a recent fault, so they come last unless they are a danger. */
static void sort(json_t *status)
{
    const json_t *findings = json_object_get(status, "findings");
    const char *health = "ok";
    for (size_t i = 0; i < json_array_size(findings); i++) {
        json_t *row = json_array_get(findings, i);
        bool is_danger = row_is(row, "level", "danger"), is_check = row_is(row, "kind", "sentinel-check");
        double rank = !row_flag(row, "active") ? -row_number(row, "age_ms")
                      : is_check               ? (is_danger ? 1 : -STATUS_LINGER_MS)
                                               : 2 + is_danger;
        row_set_real(row, "rank", rank);
        if (row_flag(row, "active") && strcmp(health, "danger") != 0)
            health = is_danger ? "danger" : "warning";
    }
    row_set_text(status, "health", health);
    row_sort(status, "findings", "rank");
    findings = json_object_get(status, "findings");
    for (size_t i = 0; i < json_array_size(findings); i++)
        json_object_del(json_array_get(findings, i), "rank");
}

void findings_add(json_t *status, const json_t *previous)
{
    const json_t *shards = json_object_get(status, "shards"), *mounts = json_object_get(status, "mounts");
    json_t *findings = json_array();
    add_blocking_mounts(findings, mounts);
    for (size_t i = 0; i < json_array_size(shards); i++) {
        const json_t *shard = json_array_get(shards, i), *members = json_object_get(shard, "members");
        check_shard(findings, shard, !row_is(status, "kind", "node"));
        for (size_t j = 0; j < json_array_size(members); j++) {
            const json_t *member = json_array_get(members, j);
            check_reachability(findings, shard, member);
            check_disk(findings, shard, member);
            if (!was_limit_raised(member, previous))
                check_memory(findings, shard, member, imbalance_hint(status, member));
            check_lag(findings, shard, member);
            add_idle_mounts(findings, mounts, member);
        }
    }
    for (int i = 0; i < 2; i++) {
        const json_t *daemons = json_object_get(status, i ? "sentinels" : "proxies");
        for (size_t j = 0; j < json_array_size(daemons); j++)
            check_reachability(findings, NULL, json_array_get(daemons, j));
    }
    if (row_is(status, "error_code", "ENXIO"))
        add(findings, (struct finding){"danger", "unreachable", "", 0},
            "The store cannot be found: %s.\n`kv sentinel status` shows the names.", row_text(status, "error"));
    if (row_flag(status, "truncated"))
        add(findings, (struct finding){"warning", "unreachable", "", 0},
            "The view is incomplete: at most %d daemons are polled.\nWatch the other nodes with `kv top --node`.",
            STATUS_TARGETS_MAX);
    add_past_delays(findings, status);
    add_checks(findings, json_object_get(status, "checks"));
    add_lingering(findings, status, previous);
    json_object_set_new(status, "findings", findings);
    sort(status);
}
