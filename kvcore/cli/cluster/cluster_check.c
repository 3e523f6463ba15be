/* kv cluster check: compares the map in the register with the maps that the primaries use, and reports problems.
 *
 * A fault is something that is wrong now. A warning means that the cluster would not survive a further failure, or that
 * data is distributed unevenly. The nodes are queried one by one while slots may be migrating, so a difference counts
 * only if it persists for CONVERGE_MS. A migration may stall for one lease duration longer, because its source waits
 * for the leases of an unresponsive mount to expire.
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

enum { CONVERGE_MS = 6000 /* a primary reads the register every 5 s */, RECHECK_MS = 100, RANGES_SHOWN = 6 };

struct check_state {
    struct cluster_admin *admin;
    json_t *findings;
    json_t *first_progress; /* by migration number: its progress when first seen, or null once it has advanced */
    bool has_fault;
    bool may_be_transient;       /* a fault may be gone at the next check */
    int64_t lease_ms;            /* longest lease duration at the source of a stalled migration */
    uint8_t owner_counts[SLOTS]; /* number of primaries that claim each slot */
    struct slot_set unreachable; /* slots of unreachable shards */
    struct node_view first;      /* the first primary that replied */
    struct shard_memory memory[SHARDS_MAX];
    uint32_t steady_shards; /* those that replied, and neither migrate nor purge slots */
};

__attribute__((format(printf, 3, 4))) static void add_finding(struct check_state *state, const char *level,
                                                              const char *format, ...)
{
    char *text;
    va_list args;
    va_start(args, format);
    CHECK(vasprintf(&text, format, args) >= 0);
    va_end(args);
    json_array_append_new(state->findings,
                          json_pack("{ssso}", "level", level, "text", output_json_bytes(bytes_of(text))));
    free(text);
    state->has_fault |= strcmp(level, "fault") == 0;
}

/* --- owners --- */

static void report_slots(struct check_state *state, const struct slot_set *slots, const char *problem)
{
    struct buf text = {0};
    CHECK(slots_text(&text, slots, RANGES_SHOWN) == 0);
    if (text.len)
        add_finding(state, "fault",
                    "the slots %.*s %s: `kv cluster rebalance` sends the map to the primaries; check that they can "
                    "reach the sentinels",
                    (int)text.len, text.data, problem);
    state->may_be_transient |= text.len != 0;
    buf_close(&text);
}

/* A migration source no longer serves the slots that it has frozen, even if its map still assigns them to it. */
static void count_served(struct check_state *state, const struct node_view *primary, const struct slot_map *node_map)
{
    const struct slot_map *map = state->admin->map;
    const struct map_migration *migration =
        strcmp(primary->stage, "frozen") == 0 ? slot_map_migration_of(node_map, (uint32_t)primary->number) : NULL;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        bool is_migrated = migration && slot_set_has(&migration->slots, slot) && map->owners[slot] != primary->number;
        state->owner_counts[slot] +=
            node_map->owners[slot] == primary->number && !is_migrated && state->owner_counts[slot] < 2;
    }
}

static void check_owners(struct check_state *state)
{
    struct slot_set none = {0}, several = {0};
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (state->owner_counts[slot] > 1)
            slot_set_add(&several, slot);
        else if (!state->owner_counts[slot] && !slot_set_has(&state->unreachable, slot))
            slot_set_add(&none, slot);
    }
    report_slots(state, &none, "are not served by any shard");
    report_slots(state, &several, "are claimed by more than one shard");
}

/* --- shards --- */

/* `source` is NULL if the source shard is unreachable. */
static void check_migration(struct check_state *state, const struct map_migration *migration,
                            const struct node_view *source)
{
    char name[24];
    snprintf(name, sizeof name, "%llu", (unsigned long long)migration->number);
    json_t *progress =
        source ? json_pack("[IIs]", (json_int_t)source->migration, (json_int_t)source->sent_bytes, source->stage)
               : json_false();
    const json_t *first = json_object_get(state->first_progress, name);
    if (!first || !json_equal(first, progress))
        json_object_set(state->first_progress, name, first ? json_null() : progress);
    json_decref(progress);
    if (source && json_is_null(json_object_get(state->first_progress, name))) {
        add_finding(state, "ok", "%u slots are moving from shard %u to shard %u", slot_set_count(&migration->slots),
                    migration->from, migration->to);
        return;
    }
    add_finding(
        state, "fault",
        "the migration from shard %u to shard %u is stuck because its source %s: `kv cluster cancel %u` cancels it",
        migration->from, migration->to, source ? "makes no progress" : "is not serving", migration->from);
    state->may_be_transient |= source != NULL;
    if (source && (int64_t)source->lease_ms > state->lease_ms)
        state->lease_ms = (int64_t)source->lease_ms;
}

static void check_node_map(struct check_state *state, const struct node_view *primary, const struct slot_map *node_map)
{
    count_served(state, primary, node_map);
    if (node_map->version > state->admin->map->version && state->admin->version) {
        add_finding(
            state, "fault",
            "shard %u uses map %llu, but the sentinels have only map %llu: was their state restored from a backup?",
            (unsigned)primary->number, (unsigned long long)node_map->version,
            (unsigned long long)state->admin->version);
        state->may_be_transient = true;
    }
}

static void check_users(struct check_state *state, const struct node_view *node)
{
    const struct node_view *first = &state->first;
    if (!first->address[0])
        state->first = *node;
    if (node->users_error[0])
        add_finding(state, "fault", "%s still uses its previous users: %s", node->address, node->users_error);
    else if (node->users_fingerprint != first->users_fingerprint)
        add_finding(state, "fault",
                    "%s and %s differ in their users (%u and %u) or permissions: give all nodes the same users-file",
                    first->address, node->address, (unsigned)first->users, (unsigned)node->users);
}

static struct shard_memory *memory_of(struct check_state *state, const struct map_shard *shard)
{
    return &state->memory[shard - state->admin->map->shards];
}

/* A failover between two queries also shows two primaries, so this fault may be transient. */
static void check_members(struct check_state *state, const struct map_shard *shard, const struct node_view *primary)
{
    char address[MEMBER_ADDRESS_BYTES];
    struct node_view view;
    for (const char *rest = shard->addresses; addresses_next(&rest, address);) {
        if (member_address_equal(address, primary->address) || cluster_query_node(state->admin, address, &view) < 0)
            continue;
        check_users(state, &view);
        cluster_count_member(memory_of(state, shard), &view);
        if (state->admin->map->spreads.count && cluster_check_support(state->admin, address) == -ENOTSUP)
            add_finding(state, "fault", "%s", state->admin->last_error);
        if (!view.is_serving || view.node_id == primary->node_id || view.cluster != primary->cluster ||
            view.number != primary->number)
            continue;
        add_finding(
            state, "fault",
            "%s and %s both serve shard %u, each with its own data: stop one, and start it with an empty directory",
            primary->address, address, shard->number);
        state->may_be_transient = true;
    }
}

static void check_shard(struct check_state *state, const struct map_shard *shard)
{
    struct cluster_admin *admin = state->admin;
    const struct map_migration *migration = slot_map_migration_of(admin->map, shard->number);
    const struct membership *membership;
    struct slot_map *node_map = NULL;
    struct node_view view;
    struct slot_set slots;
    slot_map_slots_of(admin->map, shard->number, &slots);
    int rc = cluster_primary(admin, shard->number, 0, &view);
    if (rc == 0)
        rc = cluster_fetch_map(admin, view.address, &node_map);
    if (rc < 0)
        add_finding(state, "fault", "%s, and has %u slots: %s", admin->last_error, slot_set_count(&slots),
                    rc != -ENXIO ? "start its nodes; `kv sentinel status` shows what a failover is waiting for"
                    : slot_set_count(&slots)
                        ? "start it with its data, or abandon the data with `kv cluster add --force ADDRESS`"
                        : "repeat `kv cluster add`");
    for (size_t i = 0; rc < 0 && i < sizeof slots.words / sizeof slots.words[0]; i++)
        state->unreachable.words[i] |= slots.words[i];
    if (migration && migration->from == shard->number)
        check_migration(state, migration, rc < 0 ? NULL : &view);
    if (rc < 0)
        return;
    check_node_map(state, &view, node_map);
    slot_map_free(node_map);
    check_users(state, &view);
    cluster_count_member(memory_of(state, shard), &view);
    state->steady_shards += !migration && !view.purging;
    check_members(state, shard, &view);
    if (view.pins)
        add_finding(
            state, "warning",
            "shard %u has pinned directories for a `kv cluster spread` that has not finished, so they cannot be "
            "renamed or removed: repeat that command, or wait %d s for the shard to release them, which needs "
            "the sentinels",
            shard->number, SPREAD_PIN_MS / 1000);
    if (view.rename_error[0])
        add_finding(state, "fault", "shard %u cannot complete a cross-shard rename: %s", shard->number,
                    view.rename_error);
    state->may_be_transient |= view.rename_error[0] != '\0';
    membership = &view.status.membership;
    if (!membership->shard)
        add_finding(
            state, "warning",
            "shard %u has a single node and would not survive its loss: `kv cluster add %s,REPLICA` adds a replica",
            shard->number, view.address);
    else if (!membership->group.registers_id)
        add_finding(state, "warning",
                    "no sentinels monitor shard %u, so it would not fail over: `kv sentinel status` shows why",
                    shard->number);
}

/* --- the root and spread directories --- */

static void check_copies(struct check_state *state, const struct spread_dir *dir)
{
    uint32_t authoritative, differing[SHARDS_MAX];
    size_t count = cluster_compare_copies(state->admin, dir, &authoritative, differing);
    bool is_root = dir == &spread_root;
    for (size_t i = 0; i < count; i++)
        add_finding(state, "fault",
                    "%s%s%s on shard %u differ from those on shard %u, which is authoritative: `kv cluster rebalance` "
                    "copies them",
                    is_root ? "the root's mode, owner or xattrs" : "the mode, owner or xattrs of '",
                    is_root ? "" : dir->key.data, is_root ? "" : "'", differing[i], authoritative);
}

static bool is_range_migrating(const struct slot_map *map, const struct spread_dir *dir)
{
    unsigned first, last;
    for (uint32_t i = 0; i < map->migration_count; i++)
        if (slot_set_next_range(&map->migrations[i].slots, dir->first, &first, &last) &&
            first < dir->first + dir->count)
            return true;
    return false;
}

/* Returns the key as the operand of a shell command. The caller frees it. */
static char *format_operand(struct bytes key)
{
    char *text;
    size_t len;
    FILE *out = open_memstream(&text, &len);
    CHECK(out);
    fputs(key.data[0] == '-' ? "-- " : "", out);
    output_name(out, key, true);
    CHECK(fclose(out) == 0);
    return text;
}

static void report_uneven(struct check_state *state, const struct spread_dir *dir, const char *operand)
{
    const struct slot_map *map = state->admin->map;
    const char *key = dir->key.data;
    if (cluster_is_range_tied(state->admin, dir))
        add_finding(state, "warning", "'%s' is spread unevenly, " TIED_RANGE_ADVICE, key);
    else if (range_slots_of(map, dir, map->owners[dir->first]) == dir->count)
        add_finding(state, "warning",
                    "'%s' is spread, but all its names are on shard %u, as after an interrupted command: `kv cluster "
                    "spread %s` distributes them, and with --undo makes it an ordinary directory",
                    key, map->owners[dir->first], operand);
    else if (state->steady_shards == map->shard_count && !memory_explains_range(map, state->memory, dir))
        add_finding(state, "warning",
                    "'%s' is spread unevenly: `kv cluster spread %s` evens it out; if an `add`, `remove` or `--undo` "
                    "was interrupted, repeat that command instead",
                    key, operand);
}

static void check_range(struct check_state *state, const struct spread_dir *dir)
{
    const struct slot_map *map = state->admin->map;
    char *operand = format_operand(dir->key);
    if (dir->count == 1 && !spread_has_nested(&map->spreads, dir))
        add_finding(state, "warning",
                    "'%s' cannot be renamed or removed, although nothing in it is spread any more: `kv cluster spread "
                    "--undo %s` releases it",
                    dir->key.data, operand);
    if (dir->count > 1 && !range_is_even(map, dir) && !is_range_migrating(map, dir))
        report_uneven(state, dir, operand);
    free(operand);
}

static void check_balance(struct check_state *state)
{
    if (state->steady_shards < state->admin->map->shard_count)
        return;
    char *warning = cluster_explain_imbalance(state->admin, state->memory);
    if (warning)
        add_finding(state, "warning", "%s", warning);
    free(warning);
}

static void run_checks(struct check_state *state)
{
    struct cluster_admin *admin = state->admin;
    const struct spread_table *table = &admin->map->spreads;
    json_array_clear(state->findings);
    *state = (struct check_state){.admin = admin, .findings = state->findings, .first_progress = state->first_progress};
    for (uint32_t i = 0; i < admin->map->shard_count; i++)
        check_shard(state, &admin->map->shards[i]);
    check_owners(state);
    check_copies(state, &spread_root);
    for (const struct spread_dir *dir = table->dirs; dir < table->dirs + table->count; dir++) {
        check_copies(state, dir);
        check_range(state, dir);
    }
}

/* --- the command --- */

static void add_sentinel_findings(struct check_state *state, bool only_faults)
{
    const struct kv_reply *reply = cluster_call_sentinels(state->admin, &(struct kv_request){.op = KV_OP_ADVICE}, 0);
    json_t *rows = reply->error ? NULL : rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        const char *name = sentinels_text(row, "name");
        bool is_fault = json_integer_value(json_object_get(row, "fault"));
        bool is_ok = strcmp(sentinels_text(row, "level"), "ok") == 0;
        if (is_fault || !only_faults)
            add_finding(state,
                        is_fault ? "fault"
                        : is_ok  ? "ok"
                                 : "warning",
                        "%s%s%s", name, name[0] ? ": " : "", sentinels_text(row, "text"));
    }
    json_decref(rows);
}

/* Frees the state, and returns the exit code. */
static int print_findings(struct check_state *state)
{
    for (size_t i = 0; !state->admin->cli->json && i < json_array_size(state->findings); i++) {
        const json_t *row = json_array_get(state->findings, i);
        output_line("%-7s  %s", sentinels_text(row, "level"), sentinels_text(row, "text"));
    }
    if (state->admin->cli->json)
        output_json(json_incref(state->findings));
    json_decref(state->findings);
    json_decref(state->first_progress);
    return state->has_fault ? EXIT_NO : EXIT_OK;
}

int cluster_check_without_map(struct cluster_admin *admin)
{
    struct check_state state = {.admin = admin, .findings = json_array()};
    char error[CLUSTER_ERROR_BYTES], address[MEMBER_ADDRESS_BYTES];
    struct buf named = {0};
    memcpy(error, admin->last_error, sizeof error);
    if (!admin->sentinel_group.sentinels.count && admin->cli->address.kind == ADDRESS_TCP)
        cluster_format_addresses(&admin->cli->address, &named);
    for (const char *rest = named.data; rest && addresses_next(&rest, address);)
        if (cluster_find_sentinels_of(admin, address))
            break;
    buf_close(&named);
    if (admin->sentinel_group.sentinels.count)
        add_sentinel_findings(&state, true);
    if (state.has_fault) {
        add_finding(&state, "fault", "%s", error);
        return print_findings(&state);
    }
    json_decref(state.findings);
    return cluster_fail(admin, -ENOENT, "%s; if that command was interrupted, repeat it", error);
}

int cluster_check(struct cluster_admin *admin, const char *read_error)
{
    struct check_state state = {.admin = admin, .findings = json_array(), .first_progress = json_object()};
    int64_t deadline_ms = clock_now_ms() + CONVERGE_MS;
    run_checks(&state);
    while (state.may_be_transient && !read_error[0] && cluster_pause(admin, RECHECK_MS, deadline_ms + state.lease_ms) &&
           cluster_read_map(admin, deadline_ms + state.lease_ms) == 0)
        run_checks(&state);
    if (read_error[0])
        add_finding(&state, "fault", "cannot read the slot map, so no slot can migrate and no shard can fail over: %s",
                    read_error);
    if (!state.has_fault)
        add_finding(&state, "ok", "each of the %d slots has one owner, which serves it", SLOTS);
    check_balance(&state);
    add_sentinel_findings(&state, false);
    return print_findings(&state);
}
