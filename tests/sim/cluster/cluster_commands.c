/* Runs `kv cluster spread` and `kv cluster spread --undo`, two at a time. The decisions are those of the real command
 * (spread_plan.h, cluster_plan.h), and this file replaces its I/O. A command may be killed before any message.
 *
 *    decide ──> start a migration, or wait ───────────────────────────────> decide ...
 *           └─> send the map ──> pin each directory ──> compare-and-swap ──> decide ...
 */
#include "kvcore/cli/cluster/cluster_plan.h"
#include "kvcore/cli/cluster/spread_plan.h"
#include "tests/sim/cluster/cluster_internal.h"

enum { POLL_MS = 10, PERMANENT_KEYS = 7 };

struct command {
    char key[SIM_KEY_BYTES];
    bool undoes, is_running, is_last; /* the last command starts after the faults, and must succeed */
    bool may_be_missing;              /* clients rename, remove and expire the directory */
    uint64_t version;                 /* of the map for which `step` was decided; 0 to decide again */
    struct spread_step step;
    uint32_t pinned; /* number of step.pins that have an id */
};

/* The directories to spread, relative to the base. Clients replace those after the first PERMANENT_KEYS. */
static const char *const keys[] = {"",       "d0",   "d1",     "d2",   "d0/z",  "d0/z/y",
                                   "d1/z/y", "d0/x", "d0/x/p", "d1/x", "d1/s/t"};

static void on_decide(void *subject, uint64_t number, struct bytes bytes);

static void end(struct command *command, const char *reason)
{
    cluster_trace("spread%s %s %s", command->undoes ? " --undo" : "", command->key, reason);
    command->is_running = false;
}

static bool is_killed(struct command *command, unsigned one_in)
{
    if (command->is_last || (cluster.injects_faults && sim_below(one_in)))
        return false;
    cluster.result.counts.killed++;
    end(command, "is killed");
    return true;
}

static void retry(struct command *command)
{
    command->version = 0;
    sim_later(1 + sim_below(POLL_MS), on_decide, command);
}

/* --- migrations --- */

static void read_link_groups(struct primary *primary, struct link_groups *links)
{
    struct kv_request request = {.op = KV_OP_TIES};
    struct kv_reply reply;
    do {
        unsigned slot = 0;
        primary_execute(primary, &request, &reply);
        for (size_t i = 0; !reply.error && i < reply.count; i++) {
            if (strcmp(reply.fields[i].name, "slot") == 0)
                slot = (unsigned)reply.fields[i].number;
            else if (strcmp(reply.fields[i].name, "other") == 0)
                link_groups_union(links, slot, (unsigned)reply.fields[i].number);
        }
    } while (!reply.error && (request.cookie = kv_reply_number(&reply, "cookie")));
}

/* Starts the next migration of SPREAD_GATHER or SPREAD_DISTRIBUTE, if one can start. Returns false if none is left. */
static bool migrate(struct command *command)
{
    static struct link_groups links;
    static struct plan plan;
    const struct slot_map *map = cluster.map;
    struct map_migration next;
    link_groups_init(&links);
    for (uint32_t i = 0; i < map->shard_count; i++)
        if (cluster.shards[map->shards[i].number]->primary)
            read_link_groups(cluster.shards[map->shards[i].number]->primary, &links);
    if (command->step.kind == SPREAD_GATHER)
        plan_move(map, &links, &command->step.slots, command->step.shard, &plan);
    else
        plan_distribute(map, &links, spread_by_key(&map->spreads, command->step.key), &plan);
    if (!plan_update(&plan, map))
        return command->step.kind == SPREAD_GATHER;
    if (plan_next(&plan, map, &links, &next) && !operator_start_migration(next.from, next.to, &next.slots))
        command->version = 0;
    return true;
}

/* --- changing the list of spread directories --- */

static void on_swap(void *subject, uint64_t number, struct bytes bytes)
{
    struct command *command = subject;
    (void)number, (void)bytes;
    if (is_killed(command, 12))
        return;
    if (command->version != cluster.map->version) {
        retry(command);
        return;
    }
    struct slot_map *next = operator_next_map();
    int rc = bugs_change_map(next, &command->step) ? 0 : spread_plan_apply(next, &command->step);
    if (rc < 0)
        cluster_violation("the planned change for %s is rejected: %s", command->key, error_text(rc));
    cluster.result.counts.spread += !command->undoes;
    cluster.result.counts.unspread += command->undoes;
    operator_swap(next);
    for (uint32_t i = 0; i < cluster.map->shard_count; i++) {
        if (is_killed(command, 20))
            return;
        operator_send_map(cluster.shards[cluster.map->shards[i].number]);
    }
    retry(command);
}

static void swap_soon(struct command *command)
{
    sim_later(1 + sim_below(sim_fault_occurs(4) ? 200 : 3 * cluster.delay_ms), on_swap, command);
}

static void on_declare_reply(void *user, uint64_t is_pin, const struct kv_reply *reply)
{
    struct command *command = user;
    int error = reply->error;
    if (is_killed(command, 20))
        return;
    if (command->may_be_missing && (error == -ENOENT || error == -ENOTDIR || error == -EINVAL)) {
        end(command, reply->text);
        return;
    }
    if (error) {
        if (error != KV_MOVED && error != -EBUSY && error != -ETIMEDOUT && error != KV_UNCERTAIN)
            cluster_violation("cannot spread %s: %s", command->key, reply->text);
        retry(command);
        return;
    }
    if (is_pin)
        command->step.pins[command->pinned++].id = reply->uint;
    if (command->pinned == command->step.pin_count) {
        swap_soon(command);
        return;
    }
    const struct kv_request pin = {.op = KV_OP_PIN,
                                   .inode = kv_ref_key(command->step.pins[command->pinned].key),
                                   .options = KV_OPT_MAP,
                                   .map_version = command->version};
    sim_conn_call(&cluster.operator_host, cluster.shards[command->step.shard]->primary, &pin, on_declare_reply, command,
                  true);
}

static void declare(struct command *command)
{
    const struct kv_request join = {.op = KV_OP_JOIN, .value = buf_bytes(&cluster.map_bytes)};
    command->pinned = 0;
    sim_conn_call(&cluster.operator_host, cluster.shards[command->step.shard]->primary, &join, on_declare_reply,
                  command, false);
}

/* --- commands --- */

static void take_step(struct command *command)
{
    struct spread_step *step = &command->step;
    command->version = cluster.map->version;
    if (command->undoes)
        spread_plan_next_undo(cluster.map, bytes_of(command->key), step);
    else
        CHECK(spread_plan_next_at(cluster.map, bytes_of(command->key), -1, step) == 0);
    bugs_change_step(step, command->undoes);
    if ((step->kind == SPREAD_DECLARE || step->kind == SPREAD_REMOVE) && sim_fault_occurs(8))
        faults_fail_over_soon(cluster.shards[step->shard]);
    if (step->kind == SPREAD_DECLARE)
        declare(command);
    else if (step->kind == SPREAD_REMOVE)
        swap_soon(command);
    else if (step->kind == SPREAD_WAIT || (step->kind != SPREAD_DONE && migrate(command)))
        sim_later(POLL_MS, on_decide, command);
    else
        end(command, "is done");
}

static void on_decide(void *subject, uint64_t number, struct bytes bytes)
{
    struct command *command = subject;
    (void)number, (void)bytes;
    if (is_killed(command, 150))
        return;
    if (command->version != cluster.map->version && cluster.now_ms >= cluster.register_down_until_ms) {
        take_step(command);
        return;
    }
    if (cluster.map->migration_count && sim_below(10) == 0) { /* its shards may have missed the map */
        const struct map_migration *migration = &cluster.map->migrations[sim_below(cluster.map->migration_count)];
        operator_send_map(cluster.shards[migration->to]);
        operator_send_map(cluster.shards[migration->from]);
    }
    sim_later(POLL_MS, on_decide, command);
}

static struct command *start(struct bytes key, bool undoes)
{
    struct command *command = sim_alloc(sizeof *command);
    snprintf(command->key, sizeof command->key, "%.*s", (int)key.len, key.data);
    command->undoes = undoes;
    command->is_running = true;
    cluster_trace("spread%s %s starts", undoes ? " --undo" : "", command->key);
    retry(command);
    return command;
}

/* Prefers the base, in which most calls are made. */
static struct command *start_random(void)
{
    const struct spread_table *table = &cluster.map->spreads;
    const struct spread_dir *base = spread_by_key(table, sim_key(""));
    unsigned index = (!base || base->count == 1) && sim_below(4) ? 0 : sim_below(sizeof keys / sizeof *keys);
    if (table->count && sim_below(4) == 0)
        return start(table->dirs[sim_below(table->count)].key, true);
    index += !sim_key(keys[index]).len;
    struct command *command = start(sim_key(keys[index]), false);
    command->may_be_missing = index >= PERMANENT_KEYS;
    cluster.may_pin_subtree |= strchr(keys[index], 's') != NULL;
    return command;
}

void commands_start_one(void)
{
    struct command **command = &cluster.commands[sim_below(SIM_COMMANDS)];
    if (!*command || !(*command)->is_running)
        *command = start_random();
}

bool commands_are_idle(void)
{
    for (unsigned i = 0; i < SIM_COMMANDS; i++)
        if (cluster.commands[i] && cluster.commands[i]->is_running)
            return false;
    return true;
}

static void run_to_end(struct bytes key, bool undoes)
{
    cluster.commands[0] = start(key, undoes);
    cluster.commands[0]->is_last = true;
    sim_await(commands_are_idle, "`kv cluster spread` does not end without faults");
    sim_await(operator_is_done, "a shard does not get the map of `kv cluster spread`");
}

void commands_spread(struct bytes key) { run_to_end(key, false); }

void commands_run_last(void)
{
    if (sim_below(2)) {
        run_to_end(sim_key("d2"), false);
        return;
    }
    for (uint32_t count; (count = cluster.map->spreads.count) && !sim_has_failed();) {
        run_to_end(cluster.map->spreads.dirs[count - 1].key, true);
        if (cluster.map->spreads.count >= count)
            cluster_violation("--undo leaves %s in the map", cluster.commands[0]->key);
    }
}
