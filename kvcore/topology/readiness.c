#include "kvcore/topology/readiness.h"

#include "kvcore/base/error.h"
#include "kvcore/rpc/fields.h"

static bool is_set(const char *text) { return text && text[0]; }

static bool fail(struct errmsg *reason, const char *text, const char *detail)
{
    errmsg_set(reason, 0, "%s%s%s", text, is_set(detail) ? ": " : "", is_set(detail) ? detail : "");
    return false;
}

static bool check_primary(const struct node_condition *node, struct errmsg *reason)
{
    if (node->in_sync < node->min_in_sync) {
        errmsg_set(reason, 0, "the primary rejects writes: min-in-sync is %u, but only %u %s in sync",
                   node->min_in_sync, node->in_sync, node->in_sync == 1 ? "member is" : "members are");
        return false;
    }
    if (node->role == READINESS_PRIMARY && !node->has_lease)
        return fail(reason, "the primary has no lease, so it cannot be sure that it is still the primary",
                    node->detail);
    return true;
}

static bool check_replica(const struct node_condition *node, struct errmsg *reason)
{
    if (node->link == READINESS_LINK_FULL_SYNC)
        return fail(reason, "the replica is in a full sync", NULL);
    if (node->link == READINESS_LINK_DOWN)
        return fail(reason, "this member has no primary", node->detail);
    return node->is_caught_up || fail(reason, "the replica is not in sync with its primary", NULL);
}

bool readiness_of_node(const struct node_condition *node, struct errmsg *reason)
{
    if (node->is_stopping)
        return fail(reason, "shutting down", NULL);
    if (node->is_loading) {
        errmsg_set(reason, 0, "loading the data, %u %% done", node->loaded_percent);
        return false;
    }
    if (node->role == READINESS_JOINING)
        return fail(reason, "the replica has not been admitted to its shard", node->detail);
    if (node->log_error)
        return fail(reason, "the log cannot be written", error_text(node->log_error));
    if (node->disk_health != DISK_HEALTHY) {
        errmsg_set(reason, 0, "the disk is %s", disk_health_name(node->disk_health));
        return false;
    }
    if (is_set(node->suspended_reason))
        return fail(reason, node->suspended_reason, NULL);
    return node->role == READINESS_REPLICA ? check_replica(node, reason) : check_primary(node, reason);
}

bool readiness_of_sentinel(const struct sentinel_condition *sentinel, struct errmsg *reason)
{
    if (is_set(sentinel->registers_error))
        return fail(reason, "the sentinel cannot use its registers", sentinel->registers_error);
    if (!sentinel->needs_majority || sentinel->available > sentinel->count / 2)
        return true;
    errmsg_set(reason, 0, "no majority: %u of %u sentinels available; `kv sentinel status` shows which",
               sentinel->available, sentinel->count);
    return false;
}

bool readiness_of_client(const struct client_condition *client, struct errmsg *reason)
{
    if (client->is_stopping)
        return fail(reason, "shutting down", NULL);
    if (!client->is_connected)
        return fail(reason, "not connected to the store", is_set(client->detail) ? client->detail : "see the log");
    return client->is_responsive || fail(reason, "the store has stopped replying", client->detail);
}

void readiness_add_fields(struct kv_fields *fields, bool is_ready, const struct errmsg *reason)
{
    fields_number(fields, "ready", is_ready);
    fields_bytes(fields, "reason", bytes_of(is_ready ? "" : reason->text));
}
