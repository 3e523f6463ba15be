#include "kvcore/status/causes.h"

#include "kvcore/base/errmsg.h"
#include "kvcore/status/rules.h"

enum { NAMES_MAX = 5, RECONNECT_S = 5 /* by then, the sentinels have noticed that a node has started */ };

enum outage_kind {
    OUTAGE_DOWN,
    OUTAGE_BLOCKED,     /* the daemons run, but the store's other daemons cannot reach them */
    OUTAGE_UNREACHABLE, /* only the poller cannot */
    OUTAGE_KINDS
};

static const char *const outage_names[] = {"hosts-down", "ports-blocked", "hosts-unreachable"};

struct outage {
    const json_t *status;
    enum outage_kind kind;
    json_t *failed, *others; /* the daemons that it affects, and the rest; nodes come first */
    json_t *consequences;    /* the findings that the failed daemons explain */
    bool has_several_hosts;
};

static int host_len(const char *address)
{
    const char *port = strrchr(address, ':');
    return port ? (int)(port - address) : (int)strlen(address);
}

/* Returns the first daemon on the host of this address, or NULL. */
static const json_t *find_on_host(const json_t *daemons, const char *address)
{
    const json_t *daemon;
    for (size_t i = 0; (daemon = json_array_get(daemons, i)); i++)
        if (host_len(row_text(daemon, "address")) == host_len(address) &&
            strncmp(row_text(daemon, "address"), address, (size_t)host_len(address)) == 0)
            break;
    return daemon;
}

/* If all daemons share one host, its name tells the operator nothing. */
static bool has_host_failed(const struct outage *outage, const char *address)
{
    return outage->has_several_hosts && find_on_host(outage->failed, address) && !find_on_host(outage->others, address);
}

/* A rejected login, an expired certificate and a recent start have the same symptoms as a blocked port. */
static bool may_be_blocked(const json_t *status)
{
    const json_t *shard, *row;
    bool has_members = false;
    for (size_t i = 0; (row = json_array_get(json_object_get(status, "checks"), i)); i++)
        if (row_flag(row, "fault"))
            return false;

    for (size_t i = 0; (shard = json_array_get(json_object_get(status, "shards"), i)); i++)
        for (size_t j = 0; (row = json_array_get(json_object_get(shard, "members"), j)); j++) {
            if (row_number(row, "uptime_s") < RECONNECT_S)
                return false;
            has_members |= row_flag(row, "has_members_setting");
        }
    return has_members;
}

static bool is_affected(const struct outage *outage, const json_t *daemon)
{
    if (outage->kind != OUTAGE_BLOCKED)
        return row_is(daemon, "state", outage->kind == OUTAGE_DOWN ? "down" : "unreachable");

    bool is_hidden = row_is(daemon, "state", "unreachable") &&
                     (rule_is_cut_off(daemon) || row_is(daemon, "error_code", "ECONNREFUSED"));
    if (is_hidden && row_is(daemon, "role", "sentinel") && row_is(outage->status, "checked_by", ""))
        return !row_is(json_object_get(outage->status, "cluster"), "error", "");
    return (is_hidden || row_flag(daemon, "up")) &&
           row_find(json_object_get(outage->status, "checks"), "unreachable", row_text(daemon, "address"));
}

static void add_daemons(struct outage *outage, const json_t *daemons)
{
    json_t *daemon;
    for (size_t i = 0; (daemon = json_array_get(daemons, i)); i++) {
        const char *address = row_text(daemon, "address");
        if (!find_on_host(outage->failed, address) && !find_on_host(outage->others, address))
            outage->has_several_hosts = json_array_size(outage->failed) || json_array_size(outage->others);
        json_array_append(is_affected(outage, daemon) ? outage->failed : outage->others, daemon);
    }
}

/* Returns whether the sentinels wait for something other than a daemon that does not reply. */
static bool has_other_cause(const struct outage *outage, const json_t *shard)
{
    const json_t *check = row_find(json_object_get(outage->status, "checks"), "text", row_text(shard, "note"));
    return row_text(shard, "note")[0] && check && row_is(check, "unreachable", "");
}

static bool is_consequence(const struct outage *outage, const json_t *match)
{
    const char *subject = row_text(match, "subject");
    const char *name = row_is(match, "kind", "sentinel-check") ? subject : row_text(match, "shard");
    const json_t *shard = row_find(json_object_get(outage->status, "shards"), "name", name);
    const json_t *member;
    bool lacks_member = false;
    for (size_t i = 0; (member = json_array_get(json_object_get(shard, "members"), i)); i++)
        lacks_member |= is_affected(outage, member);

    if (row_is(match, "kind", "unreachable"))
        return row_find(outage->failed, "address", subject);
    if (outage->kind == OUTAGE_UNREACHABLE || rule_is_suspended(shard))
        return false;
    if (row_is(match, "kind", "shard-down"))
        return lacks_member && !has_other_cause(outage, shard) && !row_flag(shard, "foreign") &&
               !row_is(rule_primary(shard), "state", "loading");
    if (row_is(match, "kind", "too-few-in-sync"))
        return lacks_member;
    if (row_is(match, "kind", "replica-lags"))
        return is_affected(outage, rule_primary(shard)) || row_find(outage->failed, "address", subject);
    if (row_is(match, "kind", "map-unreadable"))
        return row_find(outage->failed, "role", "sentinel");
    if (row_is(match, "kind", "mount-delays-writers")) /* a mount's label is HOST:MOUNTPOINT */
        return has_host_failed(outage, subject);
    /* In a partition, a sentinel on the other side misses other members than the poller. */
    if (row_is(match, "kind", "sentinel-check") && lacks_member && row_is(shard, "state", "down"))
        return row_text(match, "unreachable")[0];
    if (row_is(match, "kind", "sentinel-check"))
        return row_text(match, "unreachable")[0] && row_find(outage->failed, "address", row_text(match, "unreachable"));
    return row_is(match, "kind", "member-down") && outage->kind == OUTAGE_DOWN;
}

/* --- the text --- */

static bool has_members_setting(const struct outage *outage)
{
    return row_flag(json_array_get(outage->others, 0), "has_members_setting");
}

/* Returns a new, sorted array of the daemons to name. One stands for a host that has failed as a whole. With the
 * setting `members`, a node runs the sentinel on its host, and stands for it. */
static json_t *select_named(const struct outage *outage)
{
    json_t *named = json_array(), *daemon;
    for (size_t i = 0; (daemon = json_array_get(outage->failed, i)); i++) {
        const char *address = row_text(daemon, "address");
        const json_t *first = find_on_host(outage->failed, address);
        bool is_hosted =
            has_members_setting(outage) && row_is(daemon, "role", "sentinel") && !row_is(first, "role", "sentinel");
        if (first != daemon && (is_hosted || has_host_failed(outage, address)))
            continue;
        size_t at = json_array_size(named);
        while (at && strcmp(address, row_text(json_array_get(named, at - 1), "address")) < 0)
            at--;
        json_array_insert(named, at, daemon);
    }
    return named;
}

/* Such as "b and c do not reply (connection refused)", or only the names for a blocked port. A timeout needs no
 * mention. */
static void append_names(struct errmsg *text, const struct outage *outage, const json_t *named)
{
    const json_t *first = json_array_get(named, 0), *daemon;
    size_t count = json_array_size(named);
    bool has_one_error = true, is_down = outage->kind == OUTAGE_DOWN;
    for (size_t i = 0; (daemon = json_array_get(named, i)); i++)
        has_one_error &= row_is(daemon, "error", row_text(first, "error"));

    for (size_t i = 0; i < NAMES_MAX && (daemon = json_array_get(named, i)); i++) {
        const char *address = row_text(daemon, "address"), *separator = i + 1 < count ? ", " : " and ";
        bool is_host = has_host_failed(outage, address);
        errmsg_append(text, "%s%.*s", i ? separator : "", is_host ? host_len(address) : (int)strlen(address), address);
        if (!has_one_error && !row_flag(daemon, "up") && !row_is(daemon, "error_code", "ETIMEDOUT"))
            errmsg_append(text, " (%s)", row_text(daemon, "error"));
    }
    if (count > NAMES_MAX)
        errmsg_append(text, " and %zu more", count - NAMES_MAX);

    if (outage->kind == OUTAGE_BLOCKED)
        return;
    errmsg_append(text, " %s", !is_down ? "cannot be polled from here" : count > 1 ? "do not reply" : "does not reply");
    if (has_one_error && !row_is(first, "error_code", "ETIMEDOUT"))
        errmsg_append(text, " (%s)", row_text(first, "error"));
}

/* This is why `kv sentinel check` reports a danger although the store serves. */
static bool is_at_risk(const struct outage *outage)
{
    const json_t *check;
    for (size_t i = 0; (check = json_array_get(json_object_get(outage->status, "checks"), i)); i++)
        if (row_is(check, "level", "danger") && !row_is(check, "unreachable", ""))
            return true;
    return false;
}

/* Starts the text with the worst consequence for clients. Adds nothing if a shard is down only for another cause. */
static void append_impact(struct errmsg *text, const struct outage *outage)
{
    const json_t *shards = json_object_get(outage->status, "shards"), *row;
    bool is_down = row_find(shards, "state", "down") || row_find(shards, "state", "failing-over");
    const char *name = "";
    size_t count = 0;
    for (size_t i = 0; (row = json_array_get(outage->consequences, i)); i++) {
        if (row_is(row, "kind", is_down ? "shard-down" : "too-few-in-sync")) {
            name = row_text(row, "subject");
            count++;
        }
    }

    bool may_be_down = is_down;
    for (size_t i = 0; (row = json_array_get(shards, i)); i++) {
        const json_t *members = json_object_get(row, "members");
        may_be_down |= !row_is(row, "note", ""); /* an empty node can reply in place of the primary */
        if (is_down && json_array_size(members) == 1 && row_find(members, "state", "down")) { /* no `shard-down` */
            name = row_text(row, "name");
            count++;
        }
    }

    if (!count && is_down)
        return;
    if (!count && row_find(outage->consequences, "kind", "map-unreadable"))
        errmsg_append(text, "The store cannot fail over: ");
    else if (!count && !may_be_down)
        errmsg_append(text,
                      "The store is degraded%s: ", is_at_risk(outage) ? ", and may not survive another failure" : "");
    else if (!count)
        return;
    else if (count >= json_array_size(shards))
        errmsg_append(text, "The store %s: ", is_down ? "is down" : "rejects writes");
    else if (count == 1)
        errmsg_append(text, "The shard %s %s: ", name, is_down ? "is down" : "rejects writes");
    else
        errmsg_append(text, "%zu shards %s: ", count, is_down ? "are down" : "reject writes");
}

/* `kv promote` cannot succeed without a majority of the sentinels, so it is advised only for a store without any. */
static bool may_advise_promote(const struct outage *outage)
{
    if (row_find(outage->failed, "role", "sentinel") || has_members_setting(outage))
        return false;
    return json_array_size(outage->others) > 0;
}

static void append_remedy(struct errmsg *text, const struct outage *outage, const json_t *named)
{
    const json_t *down = row_find(outage->consequences, "kind", "shard-down"), *daemon;
    const json_t *replica = row_find(outage->failed, "role", "replica");
    bool is_one = json_array_size(named) == 1, has_exited = false, is_cut_off = false;
    for (size_t i = 0; (daemon = json_array_get(named, i)); i++) {
        is_cut_off |= rule_is_cut_off(daemon);
        has_exited |= !rule_is_cut_off(daemon);
    }

    /* A node runs its sentinel, so the process is alive if that replies. */
    const char *address = row_text(json_array_get(named, 0), "address");
    const json_t *neighbor = find_on_host(outage->others, address);
    if (!has_exited && has_members_setting(outage) && outage->has_several_hosts && row_flag(neighbor, "up") &&
        row_is(neighbor, "role", "sentinel")) {
        errmsg_append(text, "%s replies, so check whether a firewall blocks %s for this host.",
                      row_text(neighbor, "address"), address);
        return;
    }

    if (is_cut_off)
        errmsg_append(text, "Check whether %s stopped, overloaded or cut off.%s", is_one ? "it is" : "they are",
                      has_exited ? " Start the daemons that have exited." : "");
    else
        errmsg_append(text, is_one ? "Read its log, and start it again." : "Read their logs, and start them again.");

    bool is_serving = !row_find(json_object_get(outage->status, "shards"), "state", "down") && !down;
    bool are_all_down = !json_array_size(outage->others) && json_array_size(json_object_get(outage->status, "shards"));
    if (are_all_down || (has_members_setting(outage) && rule_lacks_sentinel_majority(outage->status)))
        errmsg_append(text, RULE_RESTORE_STORE);
    else if (down && row_find(outage->others, "role", "sentinel"))
        errmsg_append(text, " `kv sentinel status` shows what a failover waits for.");
    else if (down && may_advise_promote(outage))
        errmsg_append(text, " If the primary is lost, run `kv promote` on an in-sync replica.");
    else if (replica && is_serving && has_members_setting(outage))
        errmsg_append(text, " If the host is lost, %s.", lost_host_replace(row_text(replica, "address")).text);
    else if (replica && is_serving)
        errmsg_append(text, " Remove a lost replica with `kv forget`.");
    else if (is_serving && row_find(outage->failed, "role", "sentinel"))
        errmsg_append(text, " Remove a lost sentinel with `kv sentinel remove`.");
}

static json_t *describe(const struct outage *outage)
{
    struct errmsg text = {0}, remedy = {0};
    json_t *named = select_named(outage);
    if (outage->kind == OUTAGE_DOWN) {
        append_impact(&text, outage);
        append_remedy(&remedy, outage, named);
    } else if (outage->kind == OUTAGE_BLOCKED) {
        const char *source =
            row_is(outage->status, "checked_by", "") ? "the members" : row_text(outage->status, "checked_by");
        append_impact(&text, outage);
        errmsg_append(&text, "%.*s cannot reach ", host_len(source), source);
        errmsg_append(&remedy, "The daemons run, so check that the firewall opens these ports to all servers.");
    } else {
        errmsg_append(&text, "The view is incomplete: ");
        errmsg_append(&remedy, "%s", row_text(json_array_get(outage->consequences, 0), "remedy"));
    }
    append_names(&text, outage, named);
    errmsg_append(&text, ".");
    json_decref(named);
    return json_pack("{s:s,s:s,s:s,s:b,s:i,s:s,s:s,s:b,s:n}", "level",
                     row_find(outage->consequences, "level", "danger") ? "danger" : "warning", "kind",
                     outage_names[outage->kind], "subject", "", "active", true, "age_ms", 0, "text", text.text,
                     "remedy", remedy.text, "precaution", false, "cause");
}

/* Returns the new finding, or NULL. */
static json_t *find_cause(json_t *findings, const json_t *matches, const json_t *status, enum outage_kind kind)
{
    struct outage outage = {status, kind, json_array(), json_array(), json_array(), false};
    json_t *row;
    for (size_t i = 0; (row = json_array_get(json_object_get(status, "shards"), i)); i++)
        add_daemons(&outage, json_object_get(row, "members"));
    add_daemons(&outage, json_object_get(status, "proxies"));
    add_daemons(&outage, json_object_get(status, "sentinels"));
    for (size_t i = 0; (row = json_array_get(matches, i)); i++)
        if (row_is(json_array_get(findings, i), "cause", "") && is_consequence(&outage, row))
            json_array_append(outage.consequences, json_array_get(findings, i));
    json_t *cause = json_array_size(outage.consequences) > 1 ? describe(&outage) : NULL;
    for (size_t i = 0; cause && (row = json_array_get(outage.consequences, i)); i++)
        row_set_text(row, "cause", outage_names[kind]);
    json_decref(outage.failed);
    json_decref(outage.others);
    json_decref(outage.consequences);
    return cause;
}

/* --- findings that explain others --- */

static const json_t *find_finding(const json_t *findings, const char *kind, const char *subject)
{
    const json_t *finding;
    for (size_t i = 0; (finding = json_array_get(findings, i)); i++)
        if (row_is(finding, "kind", kind) && row_is(finding, "subject", subject))
            break;
    return finding;
}

/* Returns the finding that explains this match, or NULL. */
static const json_t *find_explanation(const json_t *findings, const json_t *match)
{
    if (row_is(match, "kind", "member-down"))
        return find_finding(findings, "not-serving", row_text(match, "shard"));
    if (row_is(match, "kind", "replica-lags") || row_is(match, "kind", "snapshot-failed"))
        return find_finding(findings, "log-failed", row_text(match, "subject"));
    if (row_is(match, "lagging", ""))
        return NULL;

    const json_t *disk = find_finding(findings, "log-failed", row_text(match, "lagging"));
    return disk ? disk : find_finding(findings, "replica-lags", row_text(match, "lagging"));
}

void causes_add(json_t *findings, const json_t *matches, const json_t *status)
{
    json_t *outages[OUTAGE_KINDS] = {0}, *finding;
    for (enum outage_kind kind = 0; kind < OUTAGE_KINDS; kind++)
        if (kind != OUTAGE_BLOCKED || may_be_blocked(status))
            outages[kind] = find_cause(findings, matches, status, kind);

    for (size_t i = 0; (finding = json_array_get(findings, i)); i++) {
        const json_t *cause = find_explanation(findings, json_array_get(matches, i));
        if (!cause || !row_is(finding, "cause", ""))
            continue;
        bool is_root = row_is(cause, "cause", "");
        row_set_text(finding, "cause", row_text(cause, is_root ? "kind" : "cause"));
        row_set_text(finding, "cause_subject", row_text(cause, is_root ? "subject" : "cause_subject"));
    }

    for (int kind = OUTAGE_KINDS - 1; kind >= 0; kind--)
        json_array_insert_new(findings, 0, outages[kind]); /* does nothing with NULL */
}
