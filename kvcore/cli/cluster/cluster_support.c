/* Finds the programs of a cluster that predate spread directories. They cannot decode a slot map that lists one, so an
 * old node or sentinel would stop working, and an old client gets errors.
 */
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/os/clock.h"
#include "kvcore/status/row.h"

#include <stdio.h>

enum { CLIENTS_SHOWN = 10 };

/* --- nodes and sentinels --- */

int cluster_check_support(struct cluster_admin *admin, const char *address)
{
    const struct kv_request request = {.op = KV_OP_HELLO, .options = KV_OPT_REPLICA};
    const struct kv_reply *reply = cluster_call(admin, address, &request, CLUSTER_QUERY_MS);
    if (reply->error || kv_reply_number(reply, "spread"))
        return reply->error;
    return cluster_fail(admin, -ENOTSUP, "%s runs a version of kvfs without spread directories: upgrade it", address);
}

static int check_reachable(struct cluster_admin *admin, const char *address)
{
    int64_t deadline_ms = clock_now_ms() + CLUSTER_QUERY_MS; /* a node closes its connections when its role changes */
    int rc;
    while ((rc = cluster_check_support(admin, address)) < 0 && rc != -ENOTSUP &&
           cluster_pause(admin, CLUSTER_POLL_MS, deadline_ms))
        continue;
    if (rc == 0 || rc == -ENOTSUP)
        return rc;
    return admin->force ? 0
                        : cluster_fail(admin, rc,
                                       "cannot check that every node and sentinel supports spread directories (%s): "
                                       "start it, or use --force if it is upgraded or will not return",
                                       admin->last_error);
}

static int check_members(struct cluster_admin *admin, uint32_t shard)
{
    char members[CLUSTER_ADDRESSES_BYTES], address[MEMBER_ADDRESS_BYTES];
    struct node_view primary;
    int rc = cluster_primary(admin, shard, cluster_deadline(admin), &primary);
    if (rc < 0)
        return rc;
    cluster_list_members(&primary, members);
    for (const char *rest = members; rc == 0 && addresses_next(&rest, address);)
        rc = check_reachable(admin, address);
    return rc;
}

int cluster_check_all_support(struct cluster_admin *admin)
{
    const struct sentinel_list *sentinels = &admin->sentinel_group.sentinels;
    int rc = cluster_refresh_sentinels(admin);
    for (uint32_t i = 0; rc == 0 && i < admin->map->shard_count; i++)
        rc = check_members(admin, admin->map->shards[i].number);
    for (uint32_t i = 0; rc == 0 && i < sentinels->count; i++)
        rc = check_reachable(admin, sentinels->addresses[i]);
    return rc;
}

/* --- clients --- */

/* A program has a session on each shard, from different ports, so it is identified by its name and host. */
static void count_if_old(json_t *programs, const json_t *row)
{
    const char *name = row_text(row, "client"), *address = row_text(row, "address");
    const char *port = strncmp(address, "pid:", 4) == 0 ? NULL : strrchr(address, ':');
    char text[128];
    if ((strcmp(name, "kvfs") != 0 && strcmp(name, "kvproxy") != 0) || row_text(row, "supports")[0] ||
        !row_is(row, "state", "connected"))
        return;
    snprintf(text, sizeof text, "%s at %.*s", name, (int)(port ? (size_t)(port - address) : strlen(address)), address);
    json_object_set_new(programs, text, json_true());
}

static void find_old_clients(struct cluster_admin *admin, const char *address, json_t *programs)
{
    struct kv_request request = {.op = KV_OP_CLIENTS, .options = KV_OPT_SINCE | KV_OPT_LIMIT, .limit = LISTING_MAX};
    for (size_t count = LISTING_MAX; count == LISTING_MAX;) {
        const struct kv_reply *reply = cluster_call(admin, address, &request, CLUSTER_QUERY_MS);
        json_t *rows = rows_json(reply);
        count = json_array_size(rows);
        for (size_t i = 0; i < count; i++) {
            count_if_old(programs, json_array_get(rows, i));
            request.offset = (uint64_t)row_integer(json_array_get(rows, i), "session");
        }
        json_decref(rows);
    }
}

void cluster_warn_of_old_clients(struct cluster_admin *admin)
{
    json_t *programs = json_object(), *value;
    struct node_view view;
    const char *program;
    size_t count = 0;
    for (uint32_t i = 0; i < admin->map->shard_count; i++)
        if (cluster_primary(admin, admin->map->shards[i].number, 0, &view) == 0)
            find_old_clients(admin, view.address, programs);
    json_object_foreach(programs, program, value)
    {
        if (count++ < CLIENTS_SHOWN)
            cli_error(admin->cli, "warning: %s predates spread directories, and will get errors until it is upgraded",
                      program);
    }
    if (count > CLIENTS_SHOWN)
        cli_error(admin->cli, "warning: so do %zu more; in `kv clients --all` their column SUPPORTS is empty",
                  count - CLIENTS_SHOWN);
    json_decref(programs);
}
