/* A simulated operator, who restores and clones disks, moves nodes to other addresses, and runs admin commands. In the
 * recovery phase, the operator resolves only the situations that need manual action by design.
 */
#include "tests/sim/shard/shard_internal.h"

enum { RETRY_MS = 300, PROMOTE_AFTER_MS = 3000 };

static struct {
    int of; /* the node whose disk was imaged; negative if there is no image */
    struct disk_image disk;
    bool was_primary_since;
} image;

static bool is_diverged[NODES];
static int64_t promote_ms;

static bool is_running(int at) { return sim.processes[at].alive && sim.processes[at].stopped_until_ms <= sim.now_ms; }

void sim_operator_begin(void)
{
    image.of = -1;
    promote_ms = FAULT_PHASE_MS + PROMOTE_AFTER_MS;
    memset(is_diverged, 0, sizeof is_diverged);
}

/* --- disks --- */

void sim_take_image(int at)
{
    image.of = at;
    image.disk = sim.nodes[at].disk;
    image.disk.is_old = true;
    image.was_primary_since = false;
}

void sim_discard_image(int at)
{
    if (image.of == at)
        image.of = -1;
}

bool sim_has_copies(void)
{
    for (int i = 0; i < sim.node_count; i++)
        if (sim.nodes[i].disk.is_old)
            return true;
    return image.of >= 0 || sim.has_clone;
}

void sim_operator_on_primary(int at) { image.was_primary_since |= at == image.of; }

/* Returns whether the member has restarted since the image was taken. Only such an image can be recognized as old
 * without help from a member that has newer records. */
static bool member_has_run_since(void)
{
    const struct shard_file *file = &image.disk.file;
    const struct shard_member *entry = shard_config_find(&sim.membership->config, file->node);
    uint64_t listed = entry ? entry->incarnation : 0;
    if (sim_has_bug(SHARD_KEEPS_INCARNATION_AT_START))
        return image.was_primary_since;
    return listed > file->incarnation && listed > file->next_incarnation;
}

static void install_image(int at, enum image_kind kind)
{
    struct disk_image *disk = &sim.nodes[at].disk;
    static const char *const kinds[] = {"an image", "an image of a running machine", "a file copy"};
    sim_trace("* n%d gets %s of n%d, which ends at index %" PRIu64, at, kinds[kind], image.of,
              sim_record_at(image.disk.tail)->index);
    *disk = image.disk;
    disk->may_be_truncated |= kind == IMAGE_LIVE;
    disk->is_file_copy |= kind == IMAGE_FILES;
    sim.nodes[at].priority = sim.nodes[image.of].priority;
    sim.result->counts.images++;
    image.of = -1;
}

void sim_restore_image(enum image_kind kind, int64_t start_ms)
{
    int at = image.of;
    sim_end_process(at, true, start_ms);
    install_image(at, kind);
    sim.may_lose = true;
}

void sim_start_clone(enum image_kind kind)
{
    install_image(CLONE, kind);
    sim.has_clone = true;
    sim_schedule(sim.now_ms, &(struct message){.kind = START, .to = CLONE});
}

void sim_use_image(bool clones)
{
    if (image.of >= 0 && !image.disk.file.membership.group.registers_id)
        image.of = -1; /* the image lists no sentinel, so the node may not notice that it is outdated */
    if (image.of < 0 || sim.has_clone || !sim.membership->group.registers_id)
        return;
    enum image_kind kind = (enum image_kind)sim_below(IMAGE_KINDS);
    if (!member_has_run_since()) {
        sim_schedule(sim.now_ms + RETRY_MS, &(struct message){.kind = USE_IMAGE, .flag = clones});
    } else if (clones) {
        sim_start_clone(kind);
    } else {
        bool shuts_down = sim_maybe(600); /* the restored machine is the first to start again */
        for (int i = 0; shuts_down && i < sim.node_count; i++)
            if (i != image.of)
                sim_end_process(i, true, sim_after(sim_below(3000)));
        sim_restore_image(kind, sim_after(sim_below(200)));
    }
}

/* Called when a node has detected that it is a clone. */
void sim_operator_on_clone_exit(int at)
{
    if (!sim.has_clone)
        sim_fail("n%d considers itself a clone, but there is no clone", at);
    sim_end_process(at, true, at == CLONE ? HORIZON_MS : sim_after(2000) + RETRY_MS);
}

/* If the clone has replaced the member, the original is removed instead. */
static void remove_clone(void)
{
    int original = sim_node_of(sim.nodes[CLONE].disk.file.node);
    const struct shard_member *entry = shard_config_find(&sim.membership->config, sim_id_of(original));
    bool stays = entry && sim_holder_of(entry) == CLONE;
    sim_trace("* the %s is removed", stays ? "original" : "clone");
    sim_end_process(CLONE, true, HORIZON_MS);
    sim.has_clone = false;
    if (!stays)
        return;
    sim_end_process(original, true, sim.now_ms + 1);
    sim.nodes[original].disk = sim.nodes[CLONE].disk;
    sim_swap_addresses(original, CLONE);
}

/* --- admin commands --- */

void sim_switch_over(int at, int to)
{
    if (is_running(at) && member_switch_over(&sim.nodes[at].member, sim_id_of(to), sim_clock_ms(at)))
        sim_trace("* kv failover: n%d to n%d", at, to);
}

void sim_promote(int at, bool forced)
{
    struct member *member = &sim.nodes[at].member;
    char errmsg[ERROR_TEXT_BYTES];
    if (!is_running(at) || sim_node_serves(at) || member_is_promoting(member) ||
        member_check_promotion(member, false, sim_clock_ms(at), errmsg))
        return;
    sim_trace("* kv promote%s at n%d", forced ? " --force" : "", at);
    sim.was_promoted = true;
    member_promote(member, forced, false, sim_clock_ms(at));
    sim_node_flush(at);
}

int sim_add_member(int at)
{
    if (sim.node_count == CLONE || !is_running(at) || !sim_node_has_started_epoch(at))
        return NOWHERE;
    int added = sim.node_count++;
    sim_start_empty(added, at);
    return added;
}

void sim_start_empty(int added, int at)
{
    uint32_t first = sim_up_to(sim.nodes[at].disk.tail, 1);
    sim_trace("* kv replicaof n%d at the new node n%d", at, added);
    sim.nodes[added].priority = SHARD_PRIORITY_DEFAULT;
    sim.nodes[added].disk = (struct disk_image){
        .tail = first,
        .synced = first,
        .file = {.node = sim_id_of(added), .incarnation = 1, .membership = *sim.nodes[at].membership}};
    sim_schedule(sim.now_ms, &(struct message){.kind = START, .to = added});
}

void sim_forget_members(int at)
{
    struct member *member = &sim.nodes[at].member;
    struct membership *membership = &member->file.membership;
    struct member_replica replica;
    if (!is_running(at) || !member_is_primary(member) || !member_has_quorum(member))
        return;
    for (uint32_t i = 0; i < membership->config.count; i++) {
        const struct shard_member *entry = &membership->config.members[i];
        if (entry->in_sync || sim_links_find(at, entry->node, &replica))
            continue;
        sim_trace("* kv forget n%d at n%d", sim_node_of(entry->node), at);
        member_forget(member, entry->node, false);
    }
}

void sim_set_min_in_sync(int at, uint32_t count)
{
    sim_trace("* kv config set min-in-sync %u at n%d", count, at);
    sim.nodes[at].min_in_sync = count;
    member_set_min_in_sync(&sim.nodes[at].member, count);
}

void sim_operator_on_rejection(int at, const char *reason)
{
    if (strcmp(reason, MEMBER_DIVERGED_TEXT) != 0 || is_diverged[at])
        return;
    sim_trace("n%d keeps committed records that the primary lacks", at);
    is_diverged[at] = true;
    if (!sim.unclean_epoch)
        sim_fail("n%d refuses to replicate, although no committed record was lost", at);
}

static void allow_truncation(int at)
{
    sim_trace("* kv replicaof --force at n%d", at);
    is_diverged[at] = false;
    sim.nodes[at].knows_committed = 0;
    sim.result->counts.divergences++;
    member_allow_truncation(&sim.nodes[at].member);
}

/* A node that has been removed from the membership does not count, because it cannot be elected. */
static bool are_all_outdated(void)
{
    for (uint32_t i = 0; i < sim.membership->config.count; i++) {
        int at = sim_node_of(sim.membership->config.members[i].node);
        if (!is_running(at) || sim.nodes[at].member.file.state != DISK_OUTDATED)
            return false;
    }
    return true;
}

/* A member that moves informs only the other members. A forgotten or new node needs `kv replicaof` again. */
static void redirect_non_member(int at)
{
    const struct shard_config *config = &sim.membership->config;
    if (sim.sentinel_count || !is_running(at) || shard_config_find(config, sim_id_of(at)))
        return;
    for (const struct shard_member *member = config->members; member < config->members + config->count; member++)
        (void)membership_set_address(&sim.nodes[at].member.file.membership, member->node, member->incarnation,
                                     sim_address_of(sim_node_of(member->node)));
}

void sim_operator_repair(void)
{
    for (int i = 0; i < sim.node_count && sim.now_ms >= FAULT_PHASE_MS + PROMOTE_AFTER_MS; i++)
        redirect_non_member(i);
    if (sim.has_clone && sim.now_ms >= FAULT_PHASE_MS + STEADY_MS)
        remove_clone();
    for (int i = 0; i < sim.node_count; i++)
        if (is_diverged[i] && is_running(i))
            allow_truncation(i);
    if (sim.now_ms >= promote_ms && are_all_outdated()) {
        promote_ms = sim.now_ms + PROMOTE_AFTER_MS;
        sim.is_forced = true;
        sim_promote(sim_node_of(sim.membership->config.members[0].node), true);
    }
}
