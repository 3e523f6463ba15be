/* kv cluster check: compares the register's map with what the primaries go by, and says what is wrong.
 *
 * A FAULT is something wrong now; a WARNING is a failure that would not be survived. The nodes are asked one after the
 * other while slots may move, so a difference counts only if it is still there after SETTLE_MS. A move may
 * stand still for a lease term more, since its source waits out a mount that is silent.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { SETTLE_MS = 6000 /* a primary reads the register each 5 s */, AGAIN_MS = 100, RANGES_SHOWN = 6 };

struct inspection {
    struct cluster *cluster;
    json_t *findings;
    json_t *first_signs; /* by the number of a move: how far it was when it was first seen; null: it has got on */
    bool has_fault;
    bool may_pass;           /* a fault may be over at the next look */
    int64_t lease_ms;        /* the longest term at the source of a move that stands still */
    uint8_t servers[SLOTS];  /* how many primaries take each slot for theirs */
    struct slot_set unasked; /* slots of shards that do not answer */
    struct node_view first;  /* the first primary that has answered */
    json_t *root;            /* of the owner of slot 0 */
};

__attribute__((format(printf, 3, 4))) static void find(struct inspection *inspection, const char *level,
                                                       const char *format, ...)
{
    char text[2 * CLUSTER_WHY_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    json_array_append_new(inspection->findings,
                          json_pack("{ssso}", "level", level, "text", output_json_bytes(bytes_of(text))));
    inspection->has_fault |= strcmp(level, "fault") == 0;
}

/* --- owners ------------------------------------------------------------------------------------------------------- */

static void find_slots(struct inspection *inspection, const struct slot_set *slots, const char *what)
{
    struct buf text = {0};
    CHECK(slots_text(&text, slots, RANGES_SHOWN) == 0);
    if (text.len)
        find(inspection, "fault",
             "the slots %.*s %s: `kv cluster rebalance` tells the primaries the map; see that they reach the sentinels",
             (int)text.len, text.data, what);
    inspection->may_pass |= text.len != 0;
    buf_close(&text);
}

/* A source that has frozen its slots serves them no more, whatever its map says. */
static void count_served(struct inspection *inspection, const struct node_view *primary, const struct slot_map *own)
{
    const struct slot_map *map = inspection->cluster->map;
    const struct map_migration *move =
        strcmp(primary->stage, "frozen") == 0 ? slot_map_migration_of(own, (uint32_t)primary->number) : NULL;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        bool is_given = move && slot_set_has(&move->slots, slot) && map->owners[slot] != primary->number;
        inspection->servers[slot] += own->owners[slot] == primary->number && !is_given && inspection->servers[slot] < 2;
    }
}

static void check_owners(struct inspection *inspection)
{
    struct slot_set none = {0}, several = {0};
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (inspection->servers[slot] > 1)
            slot_set_add(&several, slot);
        else if (!inspection->servers[slot] && !slot_set_has(&inspection->unasked, slot))
            slot_set_add(&none, slot);
    }
    find_slots(inspection, &none, "are served by no shard");
    find_slots(inspection, &several, "are claimed by more than one shard");
}

/* --- shards ------------------------------------------------------------------------------------------------------- */

/* `source`: NULL where it does not answer. */
static void check_move(struct inspection *inspection, const struct map_migration *move, const struct node_view *source)
{
    char name[24];
    snprintf(name, sizeof name, "%llu", (unsigned long long)move->number);
    json_t *sign = source ? json_pack("[IIs]", (json_int_t)source->move, (json_int_t)source->sent_bytes, source->stage)
                          : json_false();
    const json_t *first = json_object_get(inspection->first_signs, name);
    if (!first || !json_equal(first, sign))
        json_object_set(inspection->first_signs, name, first ? json_null() : sign);
    json_decref(sign);
    if (source && json_is_null(json_object_get(inspection->first_signs, name))) {
        find(inspection, "ok", "%u slots are moving from shard %u to shard %u", slot_set_count(&move->slots),
             move->from, move->to);
        return;
    }
    find(inspection, "fault",
         "the move from shard %u to shard %u is stuck, since its source %s: `kv cluster cancel %u` ends it", move->from,
         move->to, source ? "does not get on" : "does not serve", move->from);
    inspection->may_pass |= source != NULL;
    if (source && (int64_t)source->lease_ms > inspection->lease_ms)
        inspection->lease_ms = (int64_t)source->lease_ms;
}

static void check_root(struct inspection *inspection, const struct node_view *primary)
{
    json_t *root = NULL;
    if (!inspection->root || cluster_read_root(inspection->cluster, primary->address, &root) < 0)
        return;
    if (!json_equal(root, inspection->root))
        find(inspection, "fault",
             "the root has another mode, owner or xattrs on shard %u than on shard %u, which counts: `kv cluster "
             "rebalance` copies them",
             (unsigned)primary->number, inspection->cluster->map->owners[0]);
    json_decref(root);
}

static void check_copy(struct inspection *inspection, const struct node_view *primary, const struct slot_map *own)
{
    count_served(inspection, primary, own);
    if (own->version > inspection->cluster->map->version && inspection->cluster->version) {
        find(inspection, "fault",
             "shard %u goes by map %llu, and the sentinels have only %llu: was their state put back from a backup?",
             (unsigned)primary->number, (unsigned long long)own->version,
             (unsigned long long)inspection->cluster->version);
        inspection->may_pass = true;
    }
}

static void check_users(struct inspection *inspection, const struct node_view *node)
{
    const struct node_view *first = &inspection->first;
    if (!first->address[0])
        inspection->first = *node;
    if (node->users_trouble[0])
        find(inspection, "fault", "%s goes on with its former users: %s", node->address, node->users_trouble);
    else if (node->users_mark != first->users_mark)
        find(inspection, "fault",
             "%s and %s differ in their users (%u and %u) or their rights: give all the same users-file",
             first->address, node->address, (unsigned)first->users, (unsigned)node->users);
}

/* A failover between two looks shows two primaries as well, so the fault may pass. */
static void check_members(struct inspection *inspection, const struct map_shard *shard, const struct node_view *primary)
{
    char address[ROSTER_ADDRESS_BYTES];
    struct node_view view;
    for (const char *rest = shard->addresses; addresses_next(&rest, address);) {
        if (member_address_equal(address, primary->address) || cluster_look(inspection->cluster, address, &view) < 0)
            continue;
        check_users(inspection, &view);
        if (!view.serves || view.node_id == primary->node_id || view.cluster != primary->cluster ||
            view.number != primary->number)
            continue;
        find(inspection, "fault",
             "%s and %s both serve shard %u, each with its own data: stop one, and start it with an empty directory",
             primary->address, address, shard->number);
        inspection->may_pass = true;
    }
}

static void check_shard(struct inspection *inspection, const struct map_shard *shard)
{
    struct cluster *cluster = inspection->cluster;
    const struct map_migration *move = slot_map_migration_of(cluster->map, shard->number);
    const struct membership *roster;
    struct slot_map *own = NULL;
    struct node_view view;
    struct slot_set slots;
    slot_map_slots_of(cluster->map, shard->number, &slots);
    int rc = cluster_primary(cluster, shard->number, 0, &view);
    if (rc == 0)
        rc = cluster_map_of(cluster, view.address, &own);
    if (rc < 0)
        find(inspection, "fault", "%s, and has %u slots: %s", cluster->why, slot_set_count(&slots),
             rc != -ENXIO             ? "start its nodes; `kv sentinel status` tells what a failover waits for"
             : slot_set_count(&slots) ? "start it with its data, or give those up by `kv cluster add --force ADDRESS`"
                                      : "repeat `kv cluster add`");
    for (size_t i = 0; rc < 0 && i < sizeof slots.words / sizeof slots.words[0]; i++)
        inspection->unasked.words[i] |= slots.words[i];
    if (move && move->from == shard->number)
        check_move(inspection, move, rc < 0 ? NULL : &view);
    if (rc < 0)
        return;
    check_copy(inspection, &view, own);
    slot_map_free(own);
    check_users(inspection, &view);
    check_members(inspection, shard, &view);
    check_root(inspection, &view);
    if (view.trouble[0])
        find(inspection, "fault", "shard %u cannot end a rename to another shard: %s", shard->number, view.trouble);
    inspection->may_pass |= view.trouble[0] != '\0';
    roster = &view.standing.membership;
    if (!roster->shard)
        find(inspection, "warning",
             "shard %u is one node, whose loss would not be survived: `kv cluster add %s,REPLICA` gives it a replica",
             shard->number, view.address);
    else if (!roster->group.registers_id)
        find(inspection, "warning",
             "no sentinels watch shard %u, so it would not fail over: `kv sentinel status` says why", shard->number);
}

static void inspect(struct inspection *inspection)
{
    struct cluster *cluster = inspection->cluster;
    struct node_view view;
    json_array_clear(inspection->findings);
    json_decref(inspection->root);
    *inspection = (struct inspection){
        .cluster = cluster, .findings = inspection->findings, .first_signs = inspection->first_signs};
    if (cluster_primary(cluster, cluster->map->owners[0], 0, &view) == 0)
        (void)cluster_read_root(cluster, view.address, &inspection->root);
    for (uint32_t i = 0; i < cluster->map->shard_count; i++)
        check_shard(inspection, &cluster->map->shards[i]);
    check_owners(inspection);
}

/* --- the whole ---------------------------------------------------------------------------------------------------- */

static void add_advice(struct inspection *inspection)
{
    const struct kv_reply *reply =
        cluster_ask_sentinels(inspection->cluster, &(struct kv_request){.op = KV_OP_ADVICE}, 0);
    json_t *rows = reply->error ? NULL : rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        const char *name = sentinels_text(row, "name");
        find(inspection, strcmp(sentinels_text(row, "level"), "ok") == 0 ? "ok" : "warning", "%s%s%s", name,
             name[0] ? ": " : "", sentinels_text(row, "text"));
    }
    json_decref(rows);
}

int cluster_check(struct cluster *cluster, const char *unread)
{
    struct inspection inspection = {.cluster = cluster, .findings = json_array(), .first_signs = json_object()};
    int64_t deadline_ms = clock_now_ms() + SETTLE_MS;
    inspect(&inspection);
    while (inspection.may_pass && !unread[0] && cluster_pause(cluster, AGAIN_MS, deadline_ms + inspection.lease_ms) &&
           cluster_read(cluster, deadline_ms + inspection.lease_ms) == 0)
        inspect(&inspection);
    if (unread[0])
        find(&inspection, "fault", "the map cannot be read, so no slot can move and no shard fail over: %s", unread);
    if (!inspection.has_fault)
        find(&inspection, "ok", "each of the %d slots has one owner, which serves it", SLOTS);
    add_advice(&inspection);
    for (size_t i = 0; !cluster->tool->json && i < json_array_size(inspection.findings); i++) {
        const json_t *row = json_array_get(inspection.findings, i);
        printf("%-7s  %s\n", sentinels_text(row, "level"), sentinels_text(row, "text"));
    }
    if (cluster->tool->json)
        output_json(json_incref(inspection.findings));
    json_decref(inspection.findings);
    json_decref(inspection.first_signs);
    json_decref(inspection.root);
    return inspection.has_fault ? EXIT_NO : EXIT_OK;
}
