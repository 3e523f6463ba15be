/* The sentinels that nodes run for their cluster (sentinel/duty.h).
 *
 * One node founds the registers alone, and the others are enrolled one at a time, as later ones are. So no list has to
 * be agreed on beforehand, and each node chooses its port by itself. New ones come before old ones go.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"

#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

enum { CHANGE_MS = 32000 }; /* a sentinel tries for 30 s, and then says what is missing */

struct duty_view {
    char node[ROSTER_ADDRESS_BYTES];
    char sentinel[ROSTER_ADDRESS_BYTES]; /* "": it runs none as its duty */
    bool is_configured;                  /* it runs one by its own settings */
    bool has_failed;
};

/* `order`: "" only asks. */
static int call_duty(struct cluster *cluster, const char *node, const char *order, const char *others,
                     struct duty_view *ret_duty)
{
    const struct kv_request request = {.op = KV_OP_DUTY, .name = bytes_of(order), .value = bytes_of(others)};
    const struct kv_reply *reply = cluster_call(cluster, node, &request, order[0] ? CLUSTER_ORDER_MS : CLUSTER_ASK_MS);
    struct duty_view duty = {0};
    char state[16];
    if (reply->error)
        return reply->error;
    snprintf(duty.node, sizeof duty.node, "%s", node);
    reply_text(reply, "address", duty.sentinel, sizeof duty.sentinel);
    reply_text(reply, "state", state, sizeof state);
    duty.is_configured = strcmp(state, "configured") == 0;
    duty.has_failed = strcmp(state, "failed") == 0;
    *ret_duty = duty;
    return 0;
}

static bool is_listed(const struct sentinel_list *list, const char *address)
{
    for (uint32_t i = 0; i < list->count; i++)
        if (strcmp(list->addresses[i], address) == 0)
            return true;
    return false;
}

/* A node reports the address with which its sentinel was started. If the node has moved since, that address may even
 * belong to another sentinel, so this requests the listed address from the sentinel itself. */
static void update_address(struct cluster *cluster, struct duty_view *duty)
{
    char address[ROSTER_ADDRESS_BYTES];
    const char *port = strrchr(duty->sentinel, ':');
    if (!port)
        return;
    snprintf(address, sizeof address, "%.*s%s", (int)(strrchr(duty->node, ':') - duty->node), duty->node, port);
    if (strcmp(address, duty->sentinel) == 0 && is_listed(&cluster->home.sentinels, address))
        return;
    const struct kv_reply *reply =
        cluster_call(cluster, address, &(struct kv_request){.op = KV_OP_SENTINELS}, CLUSTER_ASK_MS);
    if (reply->error)
        return;
    json_t *rows = rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (strcmp(sentinels_text(row, "state"), "this") == 0 && sentinels_text(row, "address")[0])
            snprintf(address, sizeof address, "%s", sentinels_text(row, "address"));
    }
    json_decref(rows);
    memcpy(duty->sentinel, address, sizeof address);
}

/* --- finding them ------------------------------------------------------------------------------------------------- */

int cluster_meet_sentinels(struct cluster *cluster)
{
    struct sentinel_list list = {0};
    uint64_t version, id = 0;
    int rc = cluster_peek(cluster, CLUSTER_REGISTER, &version); /* it is answered once the registers are founded */
    if (rc < 0)
        return rc;
    const struct kv_reply *reply =
        cluster_ask_sentinels(cluster, &(struct kv_request){.op = KV_OP_HELLO}, cluster_deadline(cluster));
    if (!reply->error) {
        id = kv_reply_number(reply, "registers");
        reply = cluster_ask_sentinels(cluster, &(struct kv_request){.op = KV_OP_SENTINELS}, cluster_deadline(cluster));
    }
    if (reply->error)
        return reply->error;
    json_t *rows = rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows) && list.count < SENTINELS_MAX; i++) {
        const char *address = sentinels_text(json_array_get(rows, i), "address");
        if (address[0])
            snprintf(list.addresses[list.count++], ROSTER_ADDRESS_BYTES, "%s", address);
    }
    json_decref(rows);
    if (!id || !list.count)
        return cluster_fail(cluster, -EPROTO, "the sentinels are too old to keep a cluster: upgrade them");
    cluster->home =
        (struct sentinel_group){.registers_id = id, .since = 1, .name = CLUSTER_REGISTER, .sentinels = list};
    return 0;
}

int cluster_found_sentinels(struct cluster *cluster, const struct map_shard *shards, uint32_t count)
{
    struct sentinel_list *list = &cluster->home.sentinels;
    struct duty_view duty;
    char node[ROSTER_ADDRESS_BYTES], founder[ROSTER_ADDRESS_BYTES] = "";
    for (uint32_t i = 0; i < count && !list->count; i++) {
        for (const char *rest = shards[i].addresses; !list->count && addresses_next(&rest, node);) {
            int rc = call_duty(cluster, node, "", "", &duty);
            if (rc < 0)
                return rc;
            if (duty.is_configured)
                return cluster_fail(cluster, -EEXIST,
                                    "%s runs a sentinel by its configuration: name that one by --sentinels", node);
            if (duty.sentinel[0])
                memcpy(list->addresses[list->count++], duty.sentinel, sizeof duty.sentinel);
            if (!founder[0])
                memcpy(founder, node, sizeof node);
        }
    }
    int rc = list->count ? 0 : call_duty(cluster, founder, founder, "", &duty);
    if (rc == 0 && !list->count) {
        memcpy(list->addresses[list->count++], duty.sentinel, sizeof duty.sentinel);
        cluster_say(cluster, "%s runs a sentinel, at %s", founder, duty.sentinel);
    }
    return rc < 0 ? rc : cluster_meet_sentinels(cluster);
}

/* --- changing them ------------------------------------------------------------------------------------------------ */

/* Another sentinel is asked than the one in question, which has no say yet, or soon none any more. */
static int change_list(struct cluster *cluster, enum kv_op op, const char *address)
{
    const struct kv_request request = {.op = op, .name = bytes_of(address)};
    struct sentinel_list *list = &cluster->home.sentinels;
    int64_t deadline_ms = cluster_deadline(cluster);
    for (uint32_t i = 0;; i++) {
        char asked[ROSTER_ADDRESS_BYTES];
        memcpy(asked, list->addresses[i % list->count], sizeof asked);
        if (strcmp(asked, address) == 0 && list->count > 1)
            continue;
        int rc = cluster_call(cluster, asked, &request, CHANGE_MS)->error;
        if (rc == 0 || rc == -ENOENT) {
            *list = (struct sentinel_list){.count = 1}; /* this one knows the new list */
            memcpy(list->addresses[0], asked, sizeof asked);
            return cluster_meet_sentinels(cluster);
        }
        if (rc == -EINVAL || !cluster_pause(cluster, 5 * CLUSTER_PAUSE_MS, deadline_ms))
            return cluster_fail(cluster, rc, "the sentinel %s cannot be %s: %s", address,
                                op == KV_OP_ENROLL ? "added" : "removed", cluster->why);
    }
}

static int enlist(struct cluster *cluster, struct duty_view *duty)
{
    const struct sentinel_list *list = &cluster->home.sentinels;
    struct buf others = {0};
    for (uint32_t i = 0; i < list->count; i++)
        CHECK(buf_printf(&others, "%s ", list->addresses[i]) == 0);
    CHECK(others.len);
    others.data[others.len - 1] = '\0';
    int rc = call_duty(cluster, duty->node, duty->node, others.data, duty);
    buf_close(&others);
    if (rc == 0) {
        update_address(cluster, duty);
        rc = change_list(cluster, KV_OP_ENROLL, duty->sentinel);
    }
    if (rc == 0)
        cluster_say(cluster, "%s runs a sentinel, at %s", duty->node, duty->sentinel);
    return rc;
}

static int end_duty(struct cluster *cluster, struct duty_view *duty)
{
    int rc = call_duty(cluster, duty->node, "none", "", duty);
    if (rc == 0)
        cluster_say(cluster, "%s runs no sentinel any more", duty->node);
    return rc;
}

/* The shards hear of the new list before a sentinel ends: it may be the only one that they know. */
static int publish_list(struct cluster *cluster)
{
    const struct sentinel_list list = cluster->home.sentinels;
    if (!cluster->map || sentinel_list_equal(&cluster->map->group.sentinels, &list))
        return 0;
    int rc = 0;
    while (rc == 0 && !sentinel_list_equal(&cluster->map->group.sentinels, &list)) {
        struct slot_map *next = cluster_next(cluster);
        next->group.sentinels = cluster->home.sentinels = list;
        rc = cluster_swap(cluster, next);
    }
    for (uint32_t i = 0; rc == 0 && i < cluster->map->shard_count; i++)
        cluster_tell(cluster, cluster->map->shards[i].number);
    return rc;
}

/* The nodes that answer, each with its duty. */
struct muster {
    struct duty_view *duties; /* of those that may run a sentinel, then of those that may not */
    struct plan_node *nodes;  /* of the first */
    size_t fit_count, count;
    uint32_t listed; /* sentinels of the list that are the duty of one of them */
};

static void muster_node(struct cluster *cluster, struct muster *muster, const char *address, uint32_t shard, bool stays)
{
    struct duty_view duty;
    struct node_view view;
    if (call_duty(cluster, address, "", "", &duty) < 0 || cluster_look(cluster, address, &view) < 0)
        return;
    update_address(cluster, &duty);
    bool is_sentinel = is_listed(&cluster->home.sentinels, duty.sentinel);
    muster->listed += is_sentinel;
    muster->duties[muster->count++] = duty;
    if (!stays || duty.is_configured || duty.has_failed)
        return;
    muster->duties[muster->count - 1] = muster->duties[muster->fit_count];
    muster->duties[muster->fit_count] = duty;
    muster->nodes[muster->fit_count++] = (struct plan_node){
        view.standing.host, XXH64(address, (size_t)(strrchr(address, ':') - address), 0), shard, is_sentinel, false};
}

static int rearrange(struct cluster *cluster, struct muster *muster)
{
    const struct sentinel_list *list = &cluster->home.sentinels;
    int rc = 0;
    plan_sentinels(muster->nodes, muster->fit_count, list->count - muster->listed);
    for (size_t i = 0; rc == 0 && i < muster->fit_count; i++)
        if (muster->nodes[i].is_chosen && !muster->nodes[i].is_sentinel && list->count < SENTINELS_MAX)
            rc = enlist(cluster, &muster->duties[i]);
    if (rc == 0)
        rc = publish_list(cluster);
    for (size_t i = 0; rc == 0 && i < muster->count; i++) {
        struct duty_view *duty = &muster->duties[i];
        if (!duty->sentinel[0] || (i < muster->fit_count && muster->nodes[i].is_chosen))
            continue;
        if (is_listed(list, duty->sentinel) && (rc = change_list(cluster, KV_OP_DISMISS, duty->sentinel)) == 0)
            rc = publish_list(cluster);
        if (rc == 0)
            rc = end_duty(cluster, duty);
    }
    for (size_t i = 0; rc == 0 && i < muster->fit_count; i++) /* those for whom the list had no room */
        if (muster->nodes[i].is_chosen && !is_listed(list, muster->duties[i].sentinel))
            rc = enlist(cluster, &muster->duties[i]);
    return rc < 0 ? rc : publish_list(cluster);
}

int cluster_arrange_sentinels(struct cluster *cluster, const struct map_shard *shards, uint32_t count, uint32_t leaving)
{
    struct muster muster = {calloc((size_t)count * SHARD_MEMBERS_MAX, sizeof *muster.duties),
                            calloc((size_t)count * SHARD_MEMBERS_MAX, sizeof *muster.nodes), 0, 0, 0};
    char address[ROSTER_ADDRESS_BYTES];
    CHECK(muster.duties && muster.nodes);
    int rc = cluster_meet_sentinels(cluster);
    for (uint32_t i = 0; rc == 0 && i < count; i++) {
        const char *rest = shards[i].addresses;
        for (int member = 0; member < SHARD_MEMBERS_MAX && addresses_next(&rest, address); member++)
            if (strchr(address, ':'))
                muster_node(cluster, &muster, address, shards[i].number, shards[i].number != leaving);
    }
    if (rc == 0 && muster.listed)
        rc = rearrange(cluster, &muster);
    free(muster.duties);
    free(muster.nodes);
    return rc;
}

int cluster_end_sentinels(struct cluster *cluster, const char *addresses)
{
    struct duty_view duty;
    char primary[ROSTER_ADDRESS_BYTES], address[ROSTER_ADDRESS_BYTES], why[CLUSTER_WHY_BYTES];
    int failure = 0;
    addresses_next(&(const char *){addresses}, primary);
    while (addresses_next(&addresses, address)) {
        int rc = call_duty(cluster, address, "", "", &duty);
        if (rc == 0 && duty.sentinel[0])
            rc = end_duty(cluster, &duty);
        if (rc == 0 || failure)
            continue;
        failure = rc;
        if (strcmp(address, primary) != 0)
            cluster_fail(
                cluster, rc,
                "the store kv://%s is in no cluster any more, but its replica %s may still have a sentinel to "
                "end (%s): start it and repeat this command; if it is gone for good, `kv -s kv://%s forget %s`",
                primary, address, cluster->why, primary, address);
        memcpy(why, cluster->why, sizeof why);
    }
    return failure ? cluster_fail(cluster, failure, "%s", why) : 0;
}
