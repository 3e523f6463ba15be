/* Counts the rare races of CLUSTER_RACE_LIST, and detects those that only the real code's state shows.
 *
 * A detector must not change the run, so it generates no random number and posts no event.
 */
#include "kvcore/base/buf_array.h"
#include "kvcore/client/pending.h"
#include "kvcore/store/exec/exec.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(exec_complete_reclaim);
WRAPPED(exec_reclaim_hold);
WRAPPED(pending_server_restarted);

const struct cluster_race_info *cluster_race_info(enum cluster_race race)
{
#define X(symbol, text) {#symbol, text},
    static const struct cluster_race_info infos[] = {CLUSTER_RACE_LIST(X)};
#undef X
    return &infos[race];
}

void races_count(enum cluster_race race)
{
    cluster_trace("race %s: %s", cluster_race_info(race)->symbol, cluster_race_info(race)->text);
    cluster.result.races[race]++;
}

void __wrap_exec_complete_reclaim(struct exec *exec, struct session *session)
{
    for (uint64_t id = 0; radix_next(&session->unconfirmed, id, &id); id++)
        if (radix_find(&session->held, id))
            races_count(RACE_CLOSE_DURING_RECLAIM);
    __real_exec_complete_reclaim(exec, session);
}

void races_record_tmpfile(uint64_t id, uint32_t shard)
{
    struct id_shard_entry *entry = id_shard_map_add(&cluster.tmpfiles, id);
    CHECK(entry);
    entry->shard = shard;
}

static bool is_tmpfile_of_other_shard(const struct store *store, uint64_t id)
{
    const struct id_shard_entry *entry = id_shard_map_find(&cluster.tmpfiles, id);
    return entry && entry->shard != store->state.ownership.number;
}

bool races_is_unlinked_at_other_shard(uint64_t id)
{
    for (unsigned number = 1; cluster.shards[number]; number++) {
        const struct primary *primary = cluster.shards[number]->primary;
        if (!primary || !is_tmpfile_of_other_shard(&primary->store, id))
            continue;
        const struct inode *file = tree_find(primary->store.state.tree, id);
        if (file && inode_nlink(file) == 0)
            return true;
    }
    return false;
}

int __wrap_exec_reclaim_hold(struct exec *exec, struct session *session, const struct inode *inode)
{
    bool is_linking = sim_user_of(session->connection)->call.kind == CALL_PUBLISH;
    if (exec->request->op == KV_OP_CLAIM && is_linking && is_tmpfile_of_other_shard(exec->store, inode->id))
        races_count(RACE_RECLAIM_AFTER_LINK);
    return __real_exec_reclaim_hold(exec, session, inode);
}

static void append_ids(struct buf *ids, const struct pending_request *pending)
{
    struct message message;
    CHECK(message_decode(cluster.decoder, buf_bytes(&pending->frame), &message) == 0);
    for (size_t i = 0; i < message.request.inode_count; i++)
        CHECK(buf_append(ids, &message.request.inodes[i].id, sizeof(uint64_t)) == 0);
}

void __wrap_pending_server_restarted(struct pending_table *table, bool is_mount)
{
    struct buf kept = {0}, released = {0};
    const struct pending_request *pending;
    TAILQ_FOREACH(pending, &table->waiting, queue) {
        if (pending->op == KV_OP_KEEP && !pending->was_tried)
            append_ids(&kept, pending);
        if (pending->op == KV_OP_RELEASE)
            append_ids(&released, pending);
    }
    BUF_FOREACH(const uint64_t, kept_id, &kept)
        BUF_FOREACH(const uint64_t, released_id, &released)
            if (*kept_id == *released_id)
                races_count(RACE_CLOSE_BEFORE_KEEP);
    buf_close(&kept);
    buf_close(&released);
    __real_pending_server_restarted(table, is_mount);
}
