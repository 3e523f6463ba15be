/* Handlers of the operations on the store itself. */
#include "kvcore/auth/observation.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/utf8.h"
#include "kvcore/rpc/config_op.h"
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/ops/status.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/state/effective_perm.h"
#include "kvcore/topology/readiness.h"
#include "kvcore/tree/dir_limit.h"
#include "kvcore/tree/file_counts.h"

#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

int exec_PING(struct exec *exec)
{
    int rc = exec_reply_bytes(exec, bytes_of("pong"));
    exec->reply->kind = KV_REPLY_TEXT;
    return rc;
}

int exec_RECALLED(struct exec *exec)
{
    struct coherence *coherence = exec->store->coherence;
    uint64_t recall_seq = exec->request->ticket;
    if (!coherence || !exec->session->lease_client.joined)
        return kv_reply_fail(exec->reply, -EINVAL, "recalled: this session has no leases; request them with hello");
    if (coherence_acknowledge(coherence, &exec->session->lease_client, recall_seq) < 0)
        return kv_reply_fail(exec->reply, -EINVAL, "recalled: there was no recall with ticket %llu",
                             (unsigned long long)recall_seq);
    return 0;
}

/* An inode that is missing here has no lease here either, so that is no error. */
int exec_RETURN(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct lease_client *client = &exec->session->lease_client;
    if (!exec->store->coherence || !client->joined)
        return kv_reply_fail(exec->reply, -EINVAL, "return: this session has no leases; request them with hello");
    for (size_t i = 0; i < request->inode_count; i++)
        if (request->inodes[i].kind != KV_REF_ID)
            return kv_reply_fail(exec->reply, -EINVAL, "return: each inode must be an id");

    for (size_t i = 0; i < request->inode_count; i++) {
        const struct inode *inode = tree_find(exec->tree, request->inodes[i].id);
        liveness_report(LIVENESS_ITEM_BYTES);
        if (inode)
            coherence_return(exec->store->coherence, client, inode);
    }
    return 0;
}

int exec_CANCEL(struct exec *exec)
{
    if (exec->request->ticket <= UINT32_MAX)
        deferred_list_cancel(&exec->session->deferred, (uint32_t)exec->request->ticket);
    return 0;
}

static bool is_public_field(const char *name)
{
    static const char *const names[] = {"server.version",      "server.mode",           "replication.role",
                                        "replication.primary", "replication.behind_ms", "replication.in_sync"};
    for (size_t i = 0; i < sizeof names / sizeof *names; i++)
        if (strcmp(name, names[i]) == 0)
            return true;
    return false;
}

/* Removes the fields that would reveal other users' activity to a user without `monitor`. */
static int finish_info(struct exec *exec, struct kv_fields *fields)
{
    int rc = fields_finish(fields, exec->reply);
    if (rc < 0 || observation_is_allowed(exec->user))
        return rc;
    struct kv_field *all = (struct kv_field *)(void *)fields->rows->data;
    size_t count = 0;
    for (size_t i = 0; i < exec->reply->count; i++)
        if (is_public_field(all[i].name))
            all[count++] = all[i];
    exec->reply->count = count;
    return count ? 0
                 : kv_reply_fail(exec->reply, -EACCES, "info: that section needs the permission monitor or admin=/");
}

static void add_databases(const struct store *store, struct kv_fields *fields)
{
    for (unsigned database = 0; database < RESP_DATABASES; database++) {
        const struct file_counts counts = file_counts_of_database(store->state.tree, database);
        char name[12];
        if (database && !counts.files)
            continue;
        snprintf(name, sizeof name, "%u", database);
        fields_label(fields, "database", bytes_of(name));
        fields_gauge(fields, "databases.keys", counts.files, "Regular files, which Redis clients see as keys.");
        fields_gauge(fields, "databases.expiring", counts.expiring, "Regular files with an expiry time.");
        fields_label_end(fields);
    }
}

/* A field's name must be short, printable and unique. So a key that has to be cut or escaped gets the inode's id. */
static void add_limit(const struct tree *tree, const struct dir_limit *limit, struct bytes key,
                      struct kv_fields *fields)
{
    enum { KEY_BYTES = 180, ID_BYTES = 24 };
    char label[KEY_BYTES + ID_BYTES];
    snprintf(label, KEY_BYTES, "%.*s", (int)key.len, key.data);
    utf8_escape_message(label, KEY_BYTES);
    if (!bytes_equal(key, bytes_of(label)))
        snprintf(label + strlen(label), ID_BYTES, " #%" PRIu64, limit->id);
    fields_label(fields, "directory", bytes_of(label));
    fields_gauge(fields, "limits.used_bytes", dir_limit_used(tree, limit), "Bytes that count towards the limit.");
    fields_gauge(fields, "limits.max_bytes", limit->max_bytes, "The limit of the directory.");
    fields_counter(fields, "limits.evicted", limit->evicted, "Files that this node has evicted because of the limit.");
    fields_counter(fields, "limits.rejected", limit->rejected,
                   "Writes that this node has rejected because of the limit.");
    fields_label_end(fields);
}

/* Adds the limits at or below `prefix` to the reply of `info`: the fields of the first SHOWN_MAX, and their total
 * count. Omits the directories that have been removed, and the copies that a slot migration has made or left. */
static void add_limits(const struct store *store, struct bytes prefix, struct kv_fields *fields)
{
    enum { SHOWN_MAX = 250 };
    const struct slot_ownership *ownership = &store->state.ownership;
    struct tree *tree = store->state.tree;
    uint64_t count = tree->limits.count, shown = 0;
    char key[KEY_BYTES_MAX];

    /* With a prefix, the loop visits every limit: it counts the matches, and always shows the prefix's own limit.
     * Without one, it stops at SHOWN_MAX, and all remaining limits count. */
    for (const struct dir_limit *limit = dir_limit_next(tree, 0); limit && (prefix.len || shown < SHOWN_MAX);
         limit = dir_limit_next(tree, limit->id)) {
        const struct inode *dir = tree_find(tree, limit->id);
        int len = tree_key_of(dir, key);
        bool is_prefix = len == (int)prefix.len, is_below = len > (int)prefix.len && key[prefix.len] == '/';
        bool matches = prefix.len ? (is_prefix || is_below) && memcmp(key, prefix.data, prefix.len) == 0 : len >= 0;

        if (!matches || (ownership->map && !slot_set_has(&ownership->owned, tree_slot_of(tree, dir))))
            count--;
        else if (shown++ < SHOWN_MAX || is_prefix)
            add_limit(tree, limit, bytes_make(key, (size_t)len), fields);
    }

    fields_gauge(fields, "limits.count", count, "Directories with a limit.");
    fields_export_as(fields, "limits.directories");
}

void store_add_info(struct store *store, struct kv_fields *fields)
{
    struct errmsg reason;
    fields_add_server(fields, store->options.mode, (uint64_t)(clock_mono_ms(store->options.clock) - store->started_ms),
                      store_is_ready(store, &reason));
    fields_gauge(fields, "server.index", state_version(&store->state, store->state.index), "Index of the last write.");
    fields_gauge(fields, "memory.used_bytes", store->state.tree->mem.used, "Memory used by inodes, names and values.");
    fields_gauge(fields, "memory.not_counted_bytes", store->state.tree->mem.used - store_memory_used(store),
                 "Used memory that is about to be freed, and does not count against the limit.");
    fields_gauge(fields, "memory.name_index_bytes", store->state.tree->order_mem.used,
                 "Memory for sorted listings of large directories, in addition to the used memory.");
    fields_gauge(fields, "memory.max_bytes", store->options.memory_bytes_max, "The limit for used memory.");
    fields_identity(fields, "memory.policy", evict_policy_names[store->evict.policy], "The setting maxmemory-policy.");
    fields_gauge(fields, "keyspace.nodes", store->state.tree->inode_count, "Inodes, including the root.");
    fields_export_as(fields, "keyspace.inodes");
    fields_gauge(fields, "keyspace.held", store->holder_counts.count, "Unlinked inodes that sessions hold.");
    fields_gauge(fields, "keyspace.in_use", store->open_inodes.local,
                 "Inodes in use, summed over the mounts' last reports.");
    fields_gauge(fields, "keyspace.expiring", expiry_count(&store->state.tree->expiry), "Inodes with an expiry time.");
    fields_counter(fields, "keyspace.hits", store->stats.hits, "Keys that a read has found.");
    fields_counter(fields, "keyspace.misses", store->stats.misses, "Keys that a read has not found.");
    fields_counter(fields, "keyspace.expired", store->stats.expired, "Inodes removed by expiry.");
    fields_counter(fields, "keyspace.evicted", store->stats.evicted,
                   "Files evicted for maxmemory or for a directory's limit.");
    fields_counter(fields, "keyspace.evicted_dirs", store->stats.evicted_dirs,
                   "Directories evicted for maxmemory or for a directory's limit.");
    fields_counter(fields, "keyspace.evicted_by_maxmemory", store->ghosts.evicted,
                   "Files and directories evicted for maxmemory, and not for a directory's limit.");
    fields_gauge(fields, "keyspace.evicted_missed_percent", ghosts_missed_percent(&store->ghosts),
                 "Share of the keys last evicted for maxmemory that clients have needed again.");
    fields_gauge(fields, "keyspace.dissolved_entries", entries_recently_dissolved(store),
                 "Entries that may be packages, and can lack files. 0 again after an hour without one.");
    fields_counter(fields, "keyspace.refused", store->stats.rejected, "Writes rejected because the store was full.");
    add_databases(store, fields);
    add_limits(store, bytes_of(""), fields);
    fields_gauge(fields, "stats.sessions", store->session_count, "Open sessions.");
    fields_counter(fields, "stats.requests", store->stats.requests, "Requests received.");
    fields_export_as(fields, "requests");
    sessions_info(store, fields);
    cluster_info(store, fields);
    fields_gauge(fields, "locks.held", store->locks.held, "Locks held.");
    fields_gauge(fields, "locks.waiting", store->locks.waiting, "Requests waiting for a lock.");
    if (store->coherence) {
        coherence_info(store->coherence, fields);
        fields_counter(fields, "leases.slow_recalls", store->activity.slow_recalls,
                       "Replies that an unresponsive mount has delayed.");
        fields_histogram(fields, "leases.wait", &store->activity.recall_waits,
                         "Time that replies waited for mounts to acknowledge recalls.");
    }
    for (struct store_info_source *source = store->info_sources; source; source = source->next)
        source->add(source, fields);
    slowlog_add_info(&store->activity.slowlog, fields);
    op_stats_add_info(&store->activity.ops, store->stats.op_counts, fields);
}

bool store_is_ready(struct store *store, struct errmsg *reason)
{
    struct node_condition condition = role_condition(&store->role, store->state.ownership.map);
    for (struct store_info_source *source = store->info_sources; source; source = source->next)
        if (source->describe)
            source->describe(source, &condition);
    return readiness_of_node(&condition, reason);
}

int exec_READY(struct exec *exec)
{
    struct errmsg reason;
    struct kv_fields fields = exec_fields(exec, bytes_of(""));
    readiness_add_fields(&fields, store_is_ready(exec->store, &reason), &reason);
    if (role_condition(&exec->store->role, exec->store->state.ownership.map).suspended_reason)
        fields_number(&fields, "suspended", 1);
    return fields_finish(&fields, exec->reply);
}

int exec_INFO(struct exec *exec)
{
    struct bytes name = exec->request->name, below = bytes_of("limits/");
    bool has_prefix = name.len >= below.len && memcmp(name.data, below.data, below.len) == 0;
    struct kv_fields fields = exec_fields(exec, has_prefix ? bytes_of("limits") : name);
    if (has_prefix)
        add_limits(exec->store, bytes_make(name.data + below.len, name.len - below.len), &fields);
    else
        store_add_info(exec->store, &fields);
    if (exec->request->name.len && fields.rows->len == 0 && fields.error == 0)
        return kv_reply_fail(exec->reply, -EINVAL, "info: there is no section '%.*s'", (int)exec->request->name.len,
                             exec->request->name.data);
    return finish_info(exec, &fields);
}

int exec_CONFIG(struct exec *exec)
{
    struct kv_fields fields = exec_fields(exec, bytes_of(""));
    if (!exec->store->live_config)
        return kv_reply_fail(exec->reply, -ENOTSUP, "config: this store has no settings");
    return config_op_execute(exec->store->live_config, exec->request, &fields, exec->reply);
}

int exec_SNAPSHOT(struct exec *exec)
{
    struct store_storage *storage = exec->store->storage;
    if (!storage || !storage->snapshot)
        return kv_reply_fail(exec->reply, -ENOTSUP,
                             "snapshot: this node keeps its data only in memory; start it with a data directory and a "
                             "persistence other than none");
    exec_reply_uint(exec, storage->snapshot(storage));
    return 0;
}

int exec_DUMP(struct exec *exec)
{
    struct store_dumper *dumper = exec->store->dumper;
    struct buf *out = &exec->store->scratch[1];
    if (exec->user && permissions_for_key(&exec->user->permissions, bytes_of("")) < PERM_READ)
        return kv_reply_fail(exec->reply, -EACCES, "dump: this operation needs the permission read=/");
    out->len = 0;
    int rc = dumper ? dumper->execute(dumper, exec->request, exec->reply, out) : -ENOTSUP;
    return rc < 0 ? rc : exec_reply_bytes(exec, out->len ? buf_bytes(out) : bytes_of(""));
}

/* Approximate size of an inode with its names and a short value, to estimate how many more would fit. */
enum { INODE_TYPICAL_BYTES = 256 };

/* The reply to statfs. */
struct space {
    uint64_t total_bytes, free_bytes, total_inodes;
    uint64_t writable_bytes;  /* free, or probably evictable */
    uint64_t available_bytes; /* free, or known to be evictable */
};

/* Returns the whole store's space, regardless of directory limits. Free space is the smaller of free memory and the
 * disk space for the log. The total is derived from it, so that total minus free is what the store contains. */
static struct space space_of_store(struct store *store)
{
    /* The contents include the values in the bucket, but not the memory that only a snapshot needs. */
    const struct tree *tree = store->state.tree;
    uint64_t used = tree->mem.used - tree->mem.retained + tree->cold.bytes, max = store_max_size(store);
    struct store_storage *storage = store->storage;
    uint64_t disk_free = storage && storage->free_bytes ? storage->free_bytes(storage) : UINT64_MAX;
    if (store->tier && disk_free) /* the log and the snapshots hold only what is in memory */
        disk_free = UINT64_MAX;
    uint64_t left = MIN(max - MIN(used, max), disk_free);

    /* A write to a cache may replace everything that is not protected from eviction. */
    enum evict_policy policy = store->evict.policy;
    bool evicts = policy != EVICT_NONE && (policy != EVICT_TTL || expiry_count(&tree->expiry));
    uint64_t kept = evicts ? evict_protected_bytes(&store->evict) : used;
    uint64_t writable = MIN(kept < used && kept < max ? max - kept : left, disk_free);

    /* `writable` is an estimate. What df(1) shows as available includes only what eviction is known to be able to
     * free. */
    uint64_t evictable = eviction_evictable_bytes(store, NULL);
    uint64_t available = evictable ? MIN(max - MIN(store_size(store) - evictable, max), disk_free) : left;
    return (struct space){used + left, left, tree->inode_count + left / INODE_TYPICAL_BYTES, writable, available};
}

/* Reduces the store's space to that of the tightest limit at or above the inode. Returns false if there is none. */
static bool apply_limit(struct exec *exec, uint64_t id, struct space *space)
{
    const struct inode *inode = tree_find(exec->tree, id);
    uint64_t available;
    if (!inode || (exec->user && effective_perm_of_inode(exec->user, inode, PERM_READ) < PERM_READ))
        return false;
    const struct dir_limit *limit = eviction_tightest_limit(exec->store, inode, &available);
    if (!limit)
        return false;
    uint64_t used = MIN(dir_limit_used(exec->tree, limit), limit->max_bytes);
    space->total_bytes = MIN(space->total_bytes, MIN(limit->max_bytes, used + space->available_bytes));
    space->total_inodes = space->total_bytes / INODE_TYPICAL_BYTES;
    space->writable_bytes = MIN(space->writable_bytes, available);
    space->available_bytes = MIN(space->available_bytes, available);
    space->free_bytes = MIN(space->available_bytes, space->total_bytes - MIN(used, space->total_bytes));
    return true;
}

/* Inodes stay in memory, so the free space in a bucket does not count for them. */
static uint64_t free_inodes_in_memory(const struct store *store)
{
    uint64_t limit = store_limit(store);
    return (limit - MIN(limit, store_tier_unmovable_bytes(store))) / INODE_TYPICAL_BYTES;
}

int exec_STATFS(struct exec *exec)
{
    struct space space = space_of_store(exec->store);
    struct kv_fields fields = exec_fields(exec, (struct bytes){0});
    if (exec->request->options & KV_OPT_ID && apply_limit(exec, exec->request->inode.id, &space))
        fields_number(&fields, "limited", 1);

    uint64_t free_inodes = space.free_bytes / INODE_TYPICAL_BYTES;
    if (exec->store->tier) {
        uint64_t room = free_inodes_in_memory(exec->store);
        free_inodes = MIN(free_inodes, room);
        space.total_inodes = MIN(space.total_inodes, exec->tree->inode_count + room);
    }

    fields_number(&fields, "bytes_total", space.total_bytes);
    fields_number(&fields, "bytes_free", space.free_bytes);
    fields_number(&fields, "nodes_total", space.total_inodes);
    fields_number(&fields, "nodes_free", free_inodes);
    fields_number(&fields, "name_bytes_max", NAME_BYTES_MAX);
    fields_number(&fields, "bytes_writable", space.writable_bytes);
    fields_number(&fields, "bytes_available", space.available_bytes);
    fields_number(&fields, "nodes_available", MIN(space.available_bytes / INODE_TYPICAL_BYTES, space.total_inodes));
    return fields_finish(&fields, exec->reply);
}
