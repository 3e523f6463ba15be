/* Memory limits and eviction. Each shard has a random policy, and a limit that keeps moving to near its usage.
 *
 * The linker redirects the store's search for a victim to this file (--wrap in tests.mk), so every eviction is
 * known. Once its record is committed, an eviction becomes a call of the model, at the instant at which it happened. An
 * eviction that a failover discards never reaches the model.
 */
#include "kvcore/base/container_of.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/ops/execute.h"
#include "tests/sim/cluster/cluster_internal.h"

enum {
    LIMIT_PERIOD_MS = 300,
    HEADROOM_BYTES = 300000,
    FRAMING_BYTES = 16 << 10, /* the part of a message between shards that needs no memory */
    ANCESTORS_MAX = 32,
};

struct victim {
    const struct primary *primary;
    uint64_t index; /* of the eviction's record */
    uint64_t id;    /* of the inode, or of the model's file in it, which a mount may cache under another link */
    char key[SIM_KEY_BYTES];
    int64_t evicted_ms;
    uint64_t ancestors[ANCESTORS_MAX];  /* ids of the directories above all its names */
    bool has_contents;                  /* it is a dN/s that contains t */
    bool was_incomplete;                /* it is an empty directory that had lost a file */
    uint64_t successors[ANCESTORS_MAX]; /* if so: ids of the next directory with its key, and of those above that */
    bool is_committed;
    /* The request that caused the eviction, until its recalls are acknowledged: */
    const struct sim_conn *conn;
    const struct wait *recalls;
    bool is_recalled;
};

WRAPPED(evict_next);
WRAPPED(eviction_free_memory);
WRAPPED(entries_after_mkdir);
WRAPPED(entries_check_rename);

/* Iterates over all victims of the run, starting with NULL. */
static struct victim *next_victim(struct victim *victim)
{
    victim = victim ? victim + 1 : (void *)cluster.victims.data;
    return victim && (char *)victim < cluster.victims.data + cluster.victims.len ? victim : NULL;
}

/* --- limits --- */

static void configure(struct sim_shard *shard, uint64_t bytes, enum evict_policy policy)
{
    shard->memory_bytes_max = bytes;
    shard->policy = policy;
    cluster_trace("shard %u gets a limit of %" PRIu64 " bytes, and %s", shard->number, bytes,
                  evict_policy_names[policy]);
    shard->primary->store.options.memory_bytes_max = bytes;
    shard->primary->store.options.eviction = policy;
    evict_set_policy(&shard->primary->store.evict, policy);
    shard->primary->is_shrinking = true;
}

static void choose_limit(struct sim_shard *shard)
{
    static const enum evict_policy policies[] = {EVICT_NONE, EVICT_NONE, EVICT_LRU, EVICT_LRU, EVICT_LFU, EVICT_TTL};
    uint64_t used = store_used(&shard->primary->store) + 1; /* a limit is never 0 */
    uint64_t bytes =
        sim_below(6) ? used + sim_below(sim_below(2) ? HEADROOM_BYTES : 3000) : used - sim_below(used / 4 + 1);
    bool keeps_policy = shard->memory_bytes_max != SIM_UNLIMITED && sim_below(8);
    configure(shard, bytes, keeps_policy ? shard->policy : policies[sim_below(sizeof policies / sizeof *policies)]);
}

static void on_next_limits(void *subject, uint64_t number, struct bytes bytes)
{
    (void)subject, (void)number, (void)bytes;
    if (!cluster.injects_faults)
        return;
    for (struct sim_shard **shard = cluster.shards + 1; *shard; shard++)
        if ((*shard)->primary && sim_below(2))
            choose_limit(*shard);
    memory_start();
}

void memory_start(void) { sim_later(1 + sim_below(LIMIT_PERIOD_MS), on_next_limits, NULL); }

void memory_remove_limits(void)
{
    for (struct sim_shard **shard = cluster.shards + 1; *shard; shard++)
        configure(*shard, SIM_UNLIMITED, (*shard)->policy);
}

/* --- victims --- */

/* Returns "" if the inode has no key. */
static const char *key_of(const struct inode *inode)
{
    static char key[KEY_BYTES_MAX + 1];
    int len = tree_key_of(inode, key);
    key[len < 0 ? 0 : len] = '\0';
    return key;
}

/* Other checks rely on these keys. They share a directory with evictable files, so no setting can protect them. */
static bool is_permanent(const struct inode *inode)
{
    static const char *const more[] = {"d2/c", "d2/l", "d2/m"};
    const char *path = sim_path_of(key_of(inode));
    for (unsigned i = TOP_PATHS; i < SIM_TOPS + sizeof more / sizeof *more; i++)
        if (strcmp(path, i < SIM_TOPS ? sim_tops[i] : more[i - SIM_TOPS]) == 0)
            return true;
    return false;
}

/* Adds the permanent keys to what the store protects. */
struct guarded_owner {
    struct evict_owner owner; /* must be first */
    struct evict_owner *real;
    const struct store *store;
};

static enum evict_priority priority_of(struct evict_owner *owner, const struct inode *inode)
{
    const struct guarded_owner *guarded = (struct guarded_owner *)owner;
    if (is_permanent(inode))
        return EVICT_LOCKED;
    return bugs_allow_eviction(guarded->store, inode) ? EVICT_NORMAL : guarded->real->priority(guarded->real, inode);
}

static bool is_only_queried(struct evict_owner *owner, const struct inode *inode)
{
    struct evict_owner *real = ((struct guarded_owner *)owner)->real;
    return real->is_only_queried(real, inode);
}

static void classify(struct evict_owner *owner, const struct inode *entry)
{
    struct evict_owner *real = ((struct guarded_owner *)owner)->real;
    real->classify(real, entry);
}

static bool probe(struct evict_owner *owner, struct inode *inode)
{
    struct evict_owner *real = ((struct guarded_owner *)owner)->real;
    return real->probe(real, inode);
}

/* A lock that awaits its reclaim protects a file only up to a higher limit, and a restricted user can lose a lock. */
static bool is_locked(const struct primary *primary, uint64_t id)
{
    for (const struct actor *user = cluster.users; user < cluster.users + SIM_USERS; user++)
        if (user->locked == id && !users_login_of(&user->host))
            return !primary->is_deposed && !sessions_may_reclaim_any(&primary->store.state.sessions);
    return false;
}

static bool has_lost_file(const struct inode *dir)
{
    for (struct victim *victim = NULL; (victim = next_victim(victim));)
        for (size_t i = 0; i < ANCESTORS_MAX; i++)
            if (victim->ancestors[i] == dir->id || victim->successors[i] == dir->id)
                return true;
    return false;
}

static void record_victim(const struct primary *primary, const struct inode *inode)
{
    const struct store *store = &primary->store;
    const struct inode *parent = inode_is_dir(inode) ? tree_lookup(inode, bytes_of("t")) : NULL;
    const struct inode *file = inode_is_dir(inode) ? tree_lookup(parent ? parent : inode, bytes_of("b")) : NULL;
    struct victim victim = {.primary = primary,
                            .index = store->state.index + 1,
                            .id = (file ? file : inode)->id,
                            .evicted_ms = cluster.now_ms,
                            .has_contents = parent,
                            .was_incomplete = inode_is_dir(inode) && !dir_count(inode_dir(inode)) &&
                                              dir_policy_flags(inode) & DIR_INCOMPLETE && has_lost_file(inode)};
    size_t count = 0;
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name))
        for (const struct inode *dir = name->dir; dir && count < ANCESTORS_MAX; dir = inode_dir_parent(dir))
            victim.ancestors[count++] = dir->id;
    enum evict_policy policy = store->options.eviction;
    snprintf(victim.key, sizeof victim.key, "%.*s", SIM_KEY_BYTES - 1, key_of(inode));
    cluster_trace("  shard %u, index %" PRIu64 ": evicts %" PRIx64 " %s", primary->shard->number, victim.index,
                  victim.id, victim.key);
    if (is_locked(primary, victim.id))
        cluster_violation("shard %u evicts %s, which is locked", primary->shard->number, victim.key);
    if (slot_ownership_intent_for(&store->state.ownership, victim.id))
        cluster_violation("shard %u evicts %s during its rename", primary->shard->number, victim.key);
    if (!inode_is_dir(inode) && (policy == EVICT_NONE || (policy == EVICT_TTL && !(inode->flags & INODE_EXPIRES))))
        cluster_violation("shard %u evicts %s despite %s", primary->shard->number, victim.key,
                          evict_policy_names[policy]);
    bool is_entry = dir_policy_is_package(inode) && (policy == EVICT_LRU || policy == EVICT_LFU);
    if (parent && !is_entry)
        cluster_violation("shard %u evicts %s whole, which is no entry", primary->shard->number, victim.key);
    cluster.result.counts.evicted_entries += parent != NULL;
    cluster.result.counts.evicted++;
    cluster.result.counts.evicted_at_source += store->runtime.exporter || store->state.ownership.intent_count;
    CHECK(buf_append(&cluster.victims, &victim, sizeof victim) == 0);
}

struct inode *__wrap_evict_next(struct evict *evict, struct tree *tree, struct evict_owner *owner, uint64_t *steps)
{
    const struct primary *primary = container_of(evict, struct primary, store.evict);
    struct guarded_owner guarded = {*owner, owner, &primary->store};
    guarded.owner.priority = priority_of;
    guarded.owner.probe = probe;
    guarded.owner.classify = classify;
    guarded.owner.is_only_queried = is_only_queried;
    struct inode *victim = __real_evict_next(evict, tree, &guarded.owner, steps);
    if (victim)
        record_victim(primary, victim);
    if (victim && *steps <= UINT32_MAX && sim_below(2)) /* in a large store, a bounded search may end here */
        *steps = 0;
    return victim;
}

void memory_commit(const struct primary *primary, uint64_t index)
{
    for (struct victim *victim = NULL; (victim = next_victim(victim));) {
        if (victim->primary != primary || victim->index > index || victim->is_committed)
            continue;
        victim->is_committed = true;
        users_record_eviction(sim_path_of(victim->key), victim->id, victim->has_contents, victim->evicted_ms);
    }
}

/* --- recalls --- */

void memory_end_recalls(const struct wait *wait)
{
    for (struct victim *victim = NULL; (victim = next_victim(victim));)
        victim->is_recalled |= victim->recalls == wait && victim->conn == wait->owner;
}

int64_t memory_evicting_since_ms(uint64_t id, int64_t from_ms)
{
    for (struct victim *victim = NULL; (victim = next_victim(victim));)
        if (victim->id == id && victim->evicted_ms >= from_ms && !victim->is_recalled)
            return victim->evicted_ms;
    return INT64_MAX;
}

/* --- requests --- */

static bool is_used_by_request(const struct store *store, uint64_t id)
{
    const uint64_t *ids = (void *)store->eviction.request_ids.data;
    for (size_t i = 0; i < store->eviction.request_ids.len / sizeof *ids; i++)
        if (ids[i] == id)
            return true;
    return false;
}

/* A cache may reject a request of moderate size only if it has nothing left to evict. */
static void check_exhausted(const struct primary *primary)
{
    static struct lookup_result lookup;
    const struct store *store = &primary->store;
    for (unsigned i = 0; i < TOP_PATHS; i++)
        if (tree_walk(store->state.tree, sim_key(sim_tops[i]), false, 0, &lookup) == 0 && lookup.inode &&
            inode_nlink(lookup.inode) == 1 && store_may_remove(store, lookup.inode) &&
            !locks_has(&store->locks, lookup.inode->id) && !is_used_by_request(store, lookup.inode->id))
            cluster_violation("shard %u rejects a request instead of evicting %s", primary->shard->number, sim_tops[i]);
}

int __wrap_eviction_free_memory(struct store *store, struct memory_need *need)
{
    struct primary *primary = container_of(store, struct primary, store);
    int rc = bugs_free_memory(store, need, __real_eviction_free_memory);
    if (rc == -ENOSPC && (store->options.eviction == EVICT_LRU || store->options.eviction == EVICT_LFU))
        check_exhausted(primary);
    primary->is_full = rc < 0 && rc != -EINPROGRESS;
    return rc == -EINPROGRESS && cluster.bug == CLUSTER_TARGET_NEVER_YIELDS ? -ENOSPC : rc;
}

/* The next directory with the key of an incomplete victim inherits its loss (entries_record_lost). */
void __wrap_entries_after_mkdir(struct exec *exec, struct inode *inode)
{
    __real_entries_after_mkdir(exec, inode);
    if (!entries_are_used(exec->store))
        return;
    for (struct victim *victim = NULL; (victim = next_victim(victim));) {
        if (!victim->was_incomplete || victim->successors[0] || &victim->primary->store != exec->store ||
            strcmp(victim->key, key_of(inode)) != 0)
            continue;
        races_count(RACE_INHERITED_LOSS);
        size_t count = 0;
        for (const struct inode *above = inode; above && count < ANCESTORS_MAX; above = inode_dir_parent(above))
            victim->successors[count++] = above->id;
    }
}

/* A rename may fail as incomplete only if the directory has lost a file, or has inherited such a loss. */
int __wrap_entries_check_rename(struct exec *exec, const struct inode *inode, bool to_top_level)
{
    int rc = __real_entries_check_rename(exec, inode, to_top_level);
    if (rc == 0)
        return 0;
    if (!has_lost_file(inode))
        cluster_violation("%s cannot be renamed, although it has lost nothing", key_of(inode));
    cluster.incomplete_ms = cluster.now_ms;
    cluster.result.counts.incomplete_renames++;
    return rc;
}

/* A cache may exceed its limit by a quarter during a migration, and by a further 1/32 until its clients have
 * reclaimed their locks. Growth counts only up to the size of the message, because the target does not estimate the
 * holes that a write fills, or the tree's tables. */
static void check_growth(const struct primary *primary, uint64_t used_before, size_t message_bytes)
{
    const struct store *store = &primary->store;
    uint64_t max = store->options.memory_bytes_max,
             limit = store->evict.policy == EVICT_NONE ? max : max + max / 4 + max / 32;
    uint64_t allowed = (used_before > limit ? used_before : limit) + FRAMING_BYTES;
    if (store_used(store) > allowed && used_before + message_bytes > allowed)
        cluster_violation("an import grows shard %u from %" PRIu64 " to %" PRIu64 " bytes; its limit is %" PRIu64,
                          primary->shard->number, used_before, store_used(store), store_limit(store));
}

struct store_outcome memory_execute(struct sim_conn *conn, const struct kv_request *request, struct kv_reply *reply)
{
    struct primary *primary = conn->primary;
    struct store *store = &primary->store;
    uint64_t index = store->state.index, used = store_used(store), rejected = store->stats.rejected;
    bool is_import = request->op == KV_OP_CARRY;
    primary->is_full = false;
    struct store_outcome outcome = store_execute(store, conn->session, request, reply);
    if (store->stats.rejected > rejected) {
        cluster_trace("  shard %u is full: %s", primary->shard->number, store->stats.rejected_advice);
        if (!primary->is_full)
            cluster_violation("shard %u rejects a request although it can free memory", primary->shard->number);
        cluster.rejected_ms = cluster.now_ms;
        cluster.result.counts.rejected_imports += is_import;
    }
    if (is_import)
        check_growth(primary, used, request->value.len);
    for (struct victim *victim = NULL; (victim = next_victim(victim));) {
        if (victim->primary != primary || victim->index <= index)
            continue;
        cluster.result.counts.evicted_for_import += is_import;
        victim->conn = conn;
        victim->recalls = outcome.yields ? NULL : outcome.recalls;
        victim->is_recalled = !outcome.recalls;
    }
    return outcome;
}
