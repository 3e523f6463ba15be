#include "kvcore/coherence/coherence.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/coherence/grants.h"
#include "kvcore/coherence/invalidations.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/tree/inode.h"
#include "kvcore/tree/tree.h"

/* The name of a pending entry that stands for all entries of its directory. No real entry has this name. */
#define ANY_NAME bytes_of("/")

enum {
    /* After this many steps a request recalls whole directories. Each mount costs two steps per key. */
    BULK_STEPS = 2 * REFS_MAX,
    PATHS_MAX = 64,             /* maximum number of hard links whose paths a write checks individually */
    DETACH_STEPS_MAX = 1 << 17, /* names that the recall of a detached tree visits; about 10 ms */
    ANY_SYMLINK = 0,            /* the directory of a pending entry for a changed symlink, which may be on any path */
};

/* The recalls up to recall_seq count as acknowledged at `at_ms`. */
struct recall_deadline {
    uint64_t recall_seq;
    int64_t at_ms;
};

static struct lease_client *client_of(struct lease_holder *holder)
{
    return container_of(holder, struct lease_client, holder);
}

static int64_t now_of(const struct coherence *coherence) { return clock_mono_ms(coherence->clock); }

static void queue_output(struct coherence *coherence, struct lease_client *client)
{
    if (!client->has_output)
        TAILQ_INSERT_TAIL(&coherence->output_clients, client, output_list);
    client->has_output = true;
    if (!coherence->in_request && coherence->on_output)
        coherence->on_output(coherence);
}

/* Encodes the accumulated recalls as one message, with the current sequence number. */
static void seal_recalls(struct coherence *coherence, struct lease_client *client)
{
    if (!client->change_count)
        return;
    if (recall_encode(&client->messages, client->holder.recall_seq, &client->changes, client->change_count) < 0)
        client->must_close = true;
    leases_advance_seq(&client->holder);
    client->changes.len = client->change_count = 0;
    coherence->messages++;
}

static void add_recall(struct coherence *coherence, struct lease_client *client, const struct kv_invalidation *change)
{
    if (recall_add(&client->changes, change) < 0)
        client->must_close = true;
    else if (++client->change_count == RECALL_ITEMS_MAX)
        seal_recalls(coherence, client);
    queue_output(coherence, client);
}

/* Makes the current request's reply wait for the holder's acknowledgement. */
static void await_ack(void *user, struct lease_holder *holder, uint64_t recall_seq)
{
    struct coherence *coherence = user;
    waits_add(&coherence->waits, &client_of(holder)->wait_queue, recall_seq, now_of(coherence));
}

/* Like await_ack, but does nothing outside a request, or if the holder sent the request. */
static void await_ack_of_other(void *user, struct lease_holder *holder, uint64_t recall_seq)
{
    struct coherence *coherence = user;
    if (coherence->in_request && client_of(holder) != coherence->current)
        await_ack(coherence, holder, recall_seq);
}

/* Records that the client may serve the old state of the entry being recalled until it acknowledges recall_seq. */
static void add_stale_client(struct coherence *coherence, struct lease_client *client, uint64_t recall_seq)
{
    if (!client->stale_seq)
        SLIST_INSERT_HEAD(&coherence->stale_clients, client, stale_list);
    client->stale_seq = recall_seq > client->stale_seq ? recall_seq : client->stale_seq;
}

static void on_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                      uint64_t recall_seq)
{
    struct coherence *coherence = user;
    await_ack_of_other(coherence, holder, recall_seq);
    if (coherence->is_recalling_entry)
        add_stale_client(coherence, client_of(holder), recall_seq);
    if (!change)
        return;
    client_of(holder)->required_seq = recall_seq;
    add_recall(coherence, client_of(holder), change);
}

static void on_advisory_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                               uint64_t recall_seq)
{
    struct coherence *coherence = user;
    struct lease_client *client = client_of(holder);
    if (coherence->in_request && client != coherence->current && !client->is_unresponsive)
        waits_add(&coherence->waits, &client->advisory_queue, recall_seq, now_of(coherence));
    if (change)
        add_recall(coherence, client, change);
}

static void on_subscribed_change(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                                 uint64_t recall_seq)
{
    (void)recall_seq;
    add_recall(user, client_of(holder), change);
}

static int init_leases(struct coherence *coherence, struct leases *leases, uint64_t seed)
{
    int rc = leases_init(leases, seed, on_recall, coherence);
    leases->on_advisory_recall = on_advisory_recall;
    leases->on_subscribed_change = on_subscribed_change;
    return rc;
}

int coherence_init(struct coherence *coherence, int64_t lease_ms, uint64_t seed, struct clock *clock)
{
    *coherence = (struct coherence){.lease_ms = lease_ms, .clock = clock};
    TAILQ_INIT(&coherence->clients);
    TAILQ_INIT(&coherence->output_clients);
    waits_init(&coherence->waits);
    inuse_queries_init(&coherence->inuse_queries);
    return init_leases(coherence, &coherence->leases, seed);
}

void coherence_close(struct coherence *coherence)
{
    CHECK(TAILQ_EMPTY(&coherence->clients));
    waits_close(&coherence->waits);
    inuse_queries_close(&coherence->inuse_queries);
    leases_close(&coherence->leases);
    buf_close(&coherence->grants.out_of_scope);
}

int coherence_join(struct coherence *coherence, struct lease_client *client)
{
    if (client->joined)
        return 0;
    int rc = leases_join(&coherence->leases, &client->holder);
    if (rc < 0)
        return rc;
    wait_queue_init(&client->wait_queue);
    wait_queue_init(&client->advisory_queue);
    client->wait_queue.owner = client->advisory_queue.owner = client;
    client->joined = true;
    client->last_recv_ms = client->renewed_ms = now_of(coherence);
    TAILQ_INSERT_TAIL(&coherence->clients, client, list);
    coherence->client_count++;
    return 0;
}

int coherence_await_reclaim(struct coherence *coherence, struct lease_client *client, const struct lease_scope *scope,
                            int64_t within_ms)
{
    int rc = coherence_join(coherence, client);
    if (rc < 0)
        return rc;
    inuse_queries_join(&coherence->inuse_queries, &client->inuse);
    client->last_recv_ms = now_of(coherence) + within_ms - coherence->lease_ms;
    client->awaits_reclaim = client->wait_queue.is_excluded = true;
    client->scope = scope;
    coherence->reclaim_count++;
    return 0;
}

/* Removes a client whose leases have already ended. */
static void remove_client(struct coherence *coherence, struct lease_client *client)
{
    coherence->reclaim_count -= client->awaits_reclaim;
    waits_drain(&coherence->waits, &client->wait_queue);
    waits_drain(&coherence->waits, &client->advisory_queue);
    if (client->has_output)
        TAILQ_REMOVE(&coherence->output_clients, client, output_list);
    TAILQ_REMOVE(&coherence->clients, client, list);
    coherence->client_count--;
    buf_close(&client->changes);
    buf_close(&client->messages);
    buf_close(&client->deadlines);
    *client = (struct lease_client){.inuse = client->inuse};
}

void coherence_leave(struct coherence *coherence, struct lease_client *client)
{
    if (!client->joined)
        return;
    leases_leave(&coherence->leases, &client->holder);
    remove_client(coherence, client);
}

int coherence_leave_all(struct coherence *coherence, struct leases *ret_leases)
{
    const struct leases *old = &coherence->leases;
    struct leases leases;
    int rc = init_leases(coherence, &leases, old->seed);
    if (rc < 0)
        return rc;
    leases.max = old->max;
    leases.leave_max = old->leave_max;
    leases.granted = old->granted;
    leases.recalled = old->recalled;
    leases.throttled = old->throttled;
    leases.evicted = old->evicted;
    *ret_leases = *old;
    coherence->leases = leases;
    while (!TAILQ_EMPTY(&coherence->clients))
        remove_client(coherence, TAILQ_FIRST(&coherence->clients));
    return 0;
}

void coherence_end_session(struct coherence *coherence, struct lease_client *client)
{
    coherence_leave(coherence, client);
    inuse_queries_leave(&coherence->inuse_queries, &client->inuse);
}

/* Appends the ids that are visible to the client. Returns false if out of memory. */
static bool select_visible(const struct lease_visibility *visibility, const struct lease_client *client,
                           const struct buf *ids, struct buf *visible)
{
    uint64_t id;
    for (size_t at = 0; at < ids->len; at += sizeof id) {
        memcpy(&id, ids->data + at, sizeof id);
        if (!visibility->hides_inode(visibility->owner, client, id) && buf_append(visible, &id, sizeof id) < 0)
            return false;
    }
    return true;
}

/* A query with only hidden inodes is not sent and counts as replied to, unless an earlier reply is outstanding. */
static void send_inuse_query(struct coherence *coherence, struct lease_client *client, const struct inuse_batch *batch)
{
    const struct lease_visibility *visibility = &coherence->visibility;
    struct buf visible = {0};
    const struct buf *ids = visibility->hides_inode ? &visible : &batch->ids;
    bool has_ids = !visibility->hides_inode || select_visible(visibility, client, &batch->ids, &visible);
    if (visibility->hides_inode && has_ids && !ids->len && client->inuse.last_replied + 1 == batch->number) {
        (void)inuse_queries_record_reply(&coherence->inuse_queries, &client->inuse, batch->number);
        return;
    }
    if (!has_ids || inuse_query_encode(&client->messages, batch->number, ids) < 0)
        client->must_close = true;
    buf_close(&visible);
    queue_output(coherence, client);
}

void coherence_renew(struct coherence *coherence, struct lease_client *client)
{
    const struct inuse_batch *batch = NULL;
    client->last_recv_ms = client->renewed_ms = now_of(coherence);
    if (client->is_active)
        return;
    client->is_active = true;
    if (client->missed_root_recall)
        on_recall(coherence, &client->holder, &(struct kv_invalidation){.id = ROOT_ID, .kind = KV_INVAL_ALL},
                  client->holder.recall_seq);
    while (client->inuse.joined &&
           (batch = inuse_queries_next_pending(&coherence->inuse_queries, &client->inuse, batch)))
        send_inuse_query(coherence, client, batch);
}

/* --- during a request --- */

int coherence_begin(struct coherence *coherence, struct lease_client *client)
{
    int rc = waits_prepare(&coherence->waits);
    if (rc < 0)
        return rc;
    coherence->current = client && client->joined ? client : NULL;
    coherence->in_request = true;
    coherence->request++;
    coherence->request_steps = coherence->leases.steps;
    coherence->grants.any = false;
    return 0;
}

/* Makes the reply wait for the clients awaiting reclaim that may have cached something in `changed`. These clients
 * never acknowledge; the wait ends when they leave. */
static void await_reclaims(struct coherence *coherence, const struct write_set *changed)
{
    struct lease_client *client;
    TAILQ_FOREACH(client, &coherence->clients, list)
        if (client->awaits_reclaim && client != coherence->current && lease_scope_intersects(client->scope, changed))
            waits_add(&coherence->waits, &client->wait_queue, 0, now_of(coherence));
}

static bool is_entry_hidden(void *user, const struct lease_holder *holder)
{
    const struct coherence *coherence = user;
    const struct lease_visibility *visibility = &coherence->visibility;
    const struct lease_client *client = container_of(holder, struct lease_client, holder);
    return visibility->hides_name &&
           visibility->hides_name(visibility->owner, client, coherence->entry.id, coherence->entry.name);
}

/* Recalls everything in a subtree without visiting it. The lease table does not record which inodes are in it, so every
 * client is notified and drops all its entries. Unless `dir` is the root, coherence->entry must be its name.
 *
 * A client that has sent only hello has nothing to drop, and a recall could overtake the hello reply, which waits for
 * the AOF. A recall of the root also announces a new slot map, so it is sent after that client's next message.
 */
static void recall_subtree(struct coherence *coherence, uint64_t dir)
{
    struct kv_invalidation all = {.id = dir, .kind = KV_INVAL_ALL};
    struct lease_client *client;
    TAILQ_FOREACH(client, &coherence->clients, list)
        if (!client->is_active && !client->awaits_reclaim && !client->holder.count)
            client->missed_root_recall |= dir == ROOT_ID;
        else if (dir == ROOT_ID || !is_entry_hidden(coherence, &client->holder))
            on_recall(coherence, &client->holder, &all, client->holder.recall_seq);
}

/* Recalls each directory of a detached tree from the clients that lease it or its entries. Other clients keep their
 * caches. Returns false, after some of these recalls, if the tree is too large to visit in one request. */
static bool recall_detached_dirs(struct coherence *coherence, const struct inode *top)
{
    const struct inode *dir = top;
    const struct dentry *name = NULL;
    leases_recall_inode(&coherence->leases, top->id, KV_INVAL_NAMES);

    for (size_t steps = 0; steps < DETACH_STEPS_MAX; steps++) {
        name = dir_next(inode_dir(dir), name);
        if (!name && dir == top)
            return true;
        if (!name) { /* continues after this directory, in its parent */
            name = inode_dir_dentry(dir);
            dir = name->dir;
            continue;
        }

        const struct inode *child = dentry_inode(name);
        if (!inode_is_dir(child))
            continue;
        leases_recall_inode(&coherence->leases, child->id, KV_INVAL_NAMES);
        if (inode_nlink(child) > 2) { /* it has subdirectories */
            dir = child;
            name = NULL;
        }
    }
    return false;
}

/* Returns the inode that the effect linked under `entry`, or NULL if the effect removed the entry. */
static const struct inode *linked_inode(const struct tree *tree, const struct effect *effect,
                                        const struct kv_invalidation *entry)
{
    if (effect->kind != EFFECT_RENAME)
        return effect->kind == EFFECT_CREATE || effect->kind == EFFECT_LINK ? effect->ret_inode : NULL;
    if (entry->id == effect->to_dir && bytes_equal(entry->name, effect->to_name))
        return effect->ret_inode;
    return effect->flags & EFFECT_EXCHANGE ? tree_find(tree, effect->ret_other) : NULL;
}

static void add_pending(struct coherence *coherence, struct lease_client *client, uint64_t dir, struct bytes name,
                        uint64_t recall_seq)
{
    if (!leases_add_pending(&coherence->leases, &client->holder, dir, name, recall_seq))
        client->must_close = true;
}

static struct dir_memo *memo_of(struct coherence *coherence, uint64_t dir)
{
    struct dir_memo *memo = &coherence->memos[(dir * 0x9e3779b97f4a7c15ull >> 32) % DIR_MEMOS];
    if (memo->dir != dir || memo->request != coherence->request)
        *memo = (struct dir_memo){.dir = dir, .request = coherence->request};
    return memo;
}

/* Recalls a changed entry and its directory's listing, and records the entry as pending for each client that may still
 * serve its old state. `linked` is the entry's new inode, or NULL. */
static void recall_entry(struct coherence *coherence, const struct kv_invalidation *entry,
                         const struct kv_invalidation *listing, const struct inode *linked, struct lease_holder *by)
{
    struct leases *leases = &coherence->leases;
    struct lease_client *client;
    bool is_symlink = linked && S_ISLNK(linked->mode);

    /* Without bulk mode, an mset would cost its key count times the number of mounts that lease the directory. A bulk
     * recall cannot spare the writer's own leases, and would not record a symlink as pending for all paths. */
    bool is_large_request = coherence->in_request && leases->steps - coherence->request_steps > BULK_STEPS;
    bool is_bulk = is_large_request && !by && !is_symlink;

    /* A client that has not acknowledged an earlier change of this entry may serve an even older state. */
    coherence->entry = *entry;
    leases_each_pending(leases, entry->id, entry->name, await_ack_of_other);
    if (is_bulk && memo_of(coherence, entry->id)->are_entries_recalled)
        return;
    leases_each_pending(leases, entry->id, ANY_NAME, await_ack_of_other);

    /* While this flag is set, on_recall collects in stale_clients each client that may serve the old entry. */
    coherence->is_recalling_entry = true;
    if (is_bulk) {
        memo_of(coherence, entry->id)->are_entries_recalled = true;
        leases_recall_entries(leases, entry->id);
    } else {
        leases_recall(leases, entry, by, now_of(coherence));
    }
    leases_recall_except(leases, listing, by, is_bulk ? NULL : is_entry_hidden, now_of(coherence));
    coherence->is_recalling_entry = false;

    /* The leases of a client that awaits reclaim are unknown, so it may have cached any entry in its scope. */
    if (coherence->reclaim_count)
        TAILQ_FOREACH(client, &coherence->clients, list)
            if (client->awaits_reclaim && (!client->scope || lease_scope_has(client->scope, entry->id)))
                add_stale_client(coherence, client, client->holder.recall_seq); /* ends when the client leaves */

    /* Later writes wait for these pending entries. A symlink may be on any path, so all writes wait for it. */
    if (is_symlink)
        SLIST_FOREACH(client, &coherence->stale_clients, stale_list)
            add_pending(coherence, client, ANY_SYMLINK, bytes_of(""), client->stale_seq);
    while ((client = SLIST_FIRST(&coherence->stale_clients))) {
        SLIST_REMOVE_HEAD(&coherence->stale_clients, stale_list);
        add_pending(coherence, client, entry->id, is_bulk ? ANY_NAME : entry->name, client->stale_seq);
        client->stale_seq = 0;
    }

    /* The writer gets no recall, but its kernel may still have the old entry: see revalidate_at_linkers. */
    if (linked && by && leases_has_entry(leases, by, entry->id, entry->name) &&
        !leases_mark_linker(leases, by, linked->id))
        client_of(by)->must_close = true;
}

/* The kernel updates the dentry for its own rename or create only when the calling process runs again, which the mount
 * cannot observe. The mount is therefore made to revalidate the name. It acknowledges only after the kernel has
 * released the directory's lock or has invalidated all dentries (fsd/leases/recalls.h). */
static void revalidate_at_linkers(struct coherence *coherence, const struct inode *inode, const struct lease_holder *by)
{
    for (struct lease_holder *linker; (linker = leases_take_linker(&coherence->leases, inode->id, by));)
        for (const struct dentry *name = inode_first_dentry(inode); name && name->dir; name = inode_next_dentry(name)) {
            struct kv_invalidation change = {.id = name->dir->id, .kind = KV_INVAL_PERMS, .name = dentry_name(name)};
            if (!leases_has_entry(&coherence->leases, linker, change.id, change.name))
                continue;
            add_pending(coherence, client_of(linker), change.id, change.name, linker->recall_seq);
            on_recall(coherence, linker, &change, linker->recall_seq);
        }
}

/* Returns whether `name` is the dentry that this link or rename has just created. */
static bool is_new_name(const struct effect *effect, const struct dentry *name)
{
    if (effect->kind == EFFECT_RENAME)
        return name->dir->id == effect->to_dir && bytes_equal(dentry_name(name), effect->to_name);
    return effect->kind == EFFECT_LINK && name->dir->id == effect->dir && bytes_equal(dentry_name(name), effect->name);
}

/* Handles one directory for await_paths. Returns false if the request has already handled it and its ancestors. */
static bool await_dir(struct coherence *coherence, const struct effect *effect, const struct inode *dir,
                      const struct lease_holder *by)
{
    struct dir_memo *memo = memo_of(coherence, dir->id);
    bool changes_paths = effect->kind == EFFECT_RENAME;
    if (memo->is_path_awaited && !changes_paths)
        return false;
    memo->is_path_awaited = !changes_paths;
    revalidate_at_linkers(coherence, dir, by);
    leases_each_pending(&coherence->leases, dir->id, ANY_NAME, await_ack);
    return true;
}

/* Makes the reply wait for the pending entries on every path from the root to a modified inode. This includes the
 * writer's own pending entries, because its kernel may have looked up the new name and still have the old listing. */
static void await_paths(struct coherence *coherence, const struct effect *effect, const struct inode *inode,
                        const struct lease_holder *by)
{
    unsigned paths = 0;

    /* After an earlier write to this file with many links, the request is already waiting for all earlier recalls. */
    if (!inode_is_dir(inode) && inode_nlink(inode) > PATHS_MAX && memo_of(coherence, inode->id)->is_path_awaited)
        return;

    if (!inode_is_dir(inode))
        revalidate_at_linkers(coherence, inode, by);
    else if (!await_dir(coherence, effect, inode, by))
        return;

    for (const struct dentry *name = inode_first_dentry(inode); name && name->dir; name = inode_next_dentry(name)) {
        /* Waiting for all recalls covers the remaining paths, at a cost that does not depend on the number of links. */
        if (++paths > PATHS_MAX) {
            coherence_await_visible(coherence);
            memo_of(coherence, inode->id)->is_path_awaited = true;
            return;
        }

        if (is_new_name(effect, name)) /* recall_entry waits for the new name */
            continue;

        /* The walk stops at a directory that this request has handled, so keys with a common prefix share the work. */
        for (const struct dentry *step = name; step && step->dir; step = inode_first_dentry(step->dir)) {
            leases_each_pending(&coherence->leases, step->dir->id, dentry_name(step), await_ack);
            if (!await_dir(coherence, effect, step->dir, by))
                break;
        }
    }
}

/* Makes the reply wait until every client resolves the modified inodes' keys correctly (coherence.h, "Writes by
 * key"). */
static void await_keys(struct coherence *coherence, const struct tree *tree, const struct effect *effect,
                       const struct kv_invalidation *changes, size_t count, const struct lease_holder *by)
{
    leases_each_pending(&coherence->leases, ANY_SYMLINK, bytes_of(""), await_ack_of_other);
    for (size_t i = 0; i < count; i++) {
        if (kv_invalidation_has_name(&changes[i]))
            continue;
        bool is_result = effect->ret_inode && effect->ret_inode->id == changes[i].id;
        const struct inode *inode = is_result ? effect->ret_inode : tree_find(tree, changes[i].id);
        if (inode)
            await_paths(coherence, effect, inode, by);
    }
}

/* Recalls the leases that an applied effect has made stale. During a request, also makes the reply wait for these
 * recalls (coherence.h, "Guarantee"). `by` is the writer, or NULL. It keeps its leases, except in a detached tree. */
void coherence_recall_effect(struct coherence *coherence, const struct tree *tree, struct lease_client *by,
                             const struct effect *effect)
{
    struct kv_invalidation changes[INVALIDATIONS_MAX];

    /* The leases of a client that awaits reclaim are unknown, so the reply waits if the effect is in its scope. */
    if (coherence->reclaim_count && coherence->in_request) {
        struct write_set changed = WRITE_SET_EMPTY;
        write_set_add_effect(&changed, effect);
        await_reclaims(coherence, &changed);
    }
    if (!coherence->leases.record_count && !coherence->reclaim_count)
        return;

    /* The invalidations below do not cover the inside of a detached tree, so that is recalled here. If the tree is too
     * large to visit, recall_subtree notifies all clients, and needs `entry` to skip those that cannot see the name. A
     * migrating tree is not visible to clients on this shard. */
    coherence->entry = (struct kv_invalidation){.id = effect->dir, .name = effect->name};
    bool removes_tree = effect->kind == EFFECT_DETACH && !(effect->flags & EFFECT_MIGRATING);
    if (removes_tree && !recall_detached_dirs(coherence, effect->ret_inode))
        recall_subtree(coherence, effect->ret_other);

    /* A client that has not joined has a zeroed holder, whose index may belong to another client. */
    struct lease_holder *holder = by && by->joined ? &by->holder : NULL;
    size_t count = invalidations_for_effect(effect, changes);

    /* An expiry or eviction is not a write of the running request, so the reply does not depend on its keys. */
    if (count && coherence->in_request && !(effect->flags & (EFFECT_EXPIRED | EFFECT_EVICTED)))
        await_keys(coherence, tree, effect, changes, count, holder);

    for (size_t i = 0; i < count; i++) {
        const struct kv_invalidation *change = &changes[i];
        if (change->kind == KV_INVAL_ENTRY) /* each entry is followed by its directory */
            recall_entry(coherence, change, &changes[++i], linked_inode(tree, effect, change), holder);
        else
            leases_recall(&coherence->leases, change, holder, now_of(coherence));
    }
}

struct wait *coherence_end(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply)
{
    CHECK(coherence->in_request);
    coherence->in_request = false;
    if (coherence->current && request)
        grants_add(coherence, request, reply);
    coherence->current = NULL;
    return waits_take(&coherence->waits);
}

struct wait *coherence_end_replay(struct coherence *coherence, const struct write_set *changed)
{
    CHECK(coherence->in_request);
    waits_add_all(&coherence->waits, coherence->current ? &coherence->current->wait_queue : NULL, now_of(coherence));
    await_reclaims(coherence, changed);
    return coherence_end(coherence, NULL, NULL);
}

static uint64_t newest_seq(const struct lease_client *client)
{
    return client->holder.recall_seq - (client->change_count == 0);
}

void coherence_await_all(struct coherence *coherence)
{
    struct lease_client *client;
    TAILQ_FOREACH(client, &coherence->clients, list)
        if (newest_seq(client) > client->holder.acknowledged)
            await_ack(coherence, &client->holder, newest_seq(client));
}

void coherence_await_visible(struct coherence *coherence)
{
    struct lease_client *client;
    TAILQ_FOREACH(client, &coherence->clients, list) {
        if (client->required_seq > client->holder.acknowledged)
            await_ack(coherence, &client->holder, client->required_seq);
        if (newest_seq(client) > client->holder.acknowledged && !client->is_unresponsive)
            waits_add(&coherence->waits, &client->advisory_queue, newest_seq(client), now_of(coherence));
    }
}

void coherence_await_all_and_reclaims(struct coherence *coherence)
{
    coherence_await_all(coherence);
    await_reclaims(coherence, &(struct write_set){0});
}

static bool is_spread(void *user, uint64_t id)
{
    const struct spread_table *const *spreads = user;
    return id == ROOT_ID || (*spreads && spread_by_id(*spreads, id));
}

void coherence_recall_root(struct coherence *coherence, const struct spread_table *spreads)
{
    bool in_request = coherence->in_request;
    coherence->in_request = false;
    leases_recall_where(&coherence->leases, is_spread, &spreads);
    recall_subtree(coherence, ROOT_ID);
    coherence->in_request = in_request;
}

bool coherence_recall_attributes(struct coherence *coherence, uint64_t id)
{
    bool in_request = coherence->in_request;
    if (!leases_has(&coherence->leases, id))
        return false;
    coherence->in_request = false;
    leases_recall(&coherence->leases, &(struct kv_invalidation){.id = id, .kind = KV_INVAL_ATTR}, NULL,
                  now_of(coherence));
    coherence->in_request = in_request;
    return true;
}

void coherence_return(struct coherence *coherence, struct lease_client *client, const struct inode *inode)
{
    leases_return(&coherence->leases, &client->holder,
                  &(struct kv_invalidation){.id = inode->id, .kind = KV_INVAL_ATTR});

    const struct dentry *name = inode_first_dentry(inode);
    for (unsigned i = 0; i < PATHS_MAX && name && name->dir; i++, name = inode_next_dentry(name)) {
        const struct kv_invalidation entry = {.id = name->dir->id, .kind = KV_INVAL_PERMS, .name = dentry_name(name)};
        leases_return(&coherence->leases, &client->holder, &entry);
    }
}

void coherence_notify(struct coherence *coherence, struct lease_client *client, const struct kv_invalidation *change)
{
    if (client->is_active)
        add_recall(coherence, client, change);
}

struct wait *coherence_deferred_wait(struct coherence *coherence)
{
    if (waits_prepare(&coherence->waits) < 0)
        return NULL; /* out of memory: the reply is sent too early */
    coherence_await_visible(coherence);
    return waits_take(&coherence->waits);
}

/* --- messages, acknowledgements, expired sessions --- */

/* Runs when recalls are sent, because the reply to any later ping follows them. If memory runs out, the next recall's
 * deadline or the session's expiry ends the wait. */
static void add_deadline(struct lease_client *client)
{
    const struct recall_deadline next = {client->holder.recall_seq - 1, client->renewed_ms + client->cache_lease_ms};
    struct recall_deadline *deadlines = (void *)client->deadlines.data;
    size_t count = client->deadlines.len / sizeof next;
    if (count && deadlines[count - 1].at_ms == next.at_ms)
        deadlines[count - 1] = next;
    else
        (void)buf_append(&client->deadlines, &next, sizeof next);
}

static void apply_deadlines(struct coherence *coherence, struct lease_client *client, int64_t now_ms)
{
    const struct recall_deadline *deadlines = (void *)client->deadlines.data;
    size_t done = 0;
    for (; done < client->deadlines.len / sizeof *deadlines; done++) {
        if (deadlines[done].recall_seq <= client->holder.acknowledged)
            continue;
        if (now_ms < deadlines[done].at_ms)
            break;
        CHECK(coherence_acknowledge(coherence, client, deadlines[done].recall_seq) == 0);
    }
    if (done)
        buf_consume(&client->deadlines, done * sizeof *deadlines);
}

struct lease_client *coherence_next_output(struct coherence *coherence, struct buf *ret_messages)
{
    struct lease_client *client = TAILQ_FIRST(&coherence->output_clients);
    if (!client)
        return NULL;
    TAILQ_REMOVE(&coherence->output_clients, client, output_list);
    client->has_output = false;
    seal_recalls(coherence, client);
    if (client->cache_lease_ms) {
        add_deadline(client);
        apply_deadlines(coherence, client, now_of(coherence));
    }
    *ret_messages = client->messages;
    client->messages = (struct buf){0};
    return client;
}

int coherence_add_unlinked(struct coherence *coherence, uint64_t id, uint64_t bytes, uint64_t cold_bytes)
{
    int rc = inuse_queries_add(&coherence->inuse_queries, id, bytes, cold_bytes);
    if (rc == 0 && inuse_queries_is_full(&coherence->inuse_queries))
        coherence_send_inuse_queries(coherence);
    return rc;
}

void coherence_send_inuse_queries(struct coherence *coherence)
{
    const struct inuse_batch *batch = inuse_queries_seal(&coherence->inuse_queries, now_of(coherence));
    struct lease_client *client;
    if (!batch)
        return;
    TAILQ_FOREACH(client, &coherence->clients, list) {
        if (client->is_active && client->inuse.joined)
            send_inuse_query(coherence, client, batch);
    }
}

void coherence_query_open_inodes(struct coherence *coherence, struct lease_client *client)
{
    if (client->is_active && open_inodes_query_encode(&client->messages) == 0)
        queue_output(coherence, client);
}

struct inuse_batch *coherence_next_inuse_batch(struct coherence *coherence)
{
    return inuse_queries_next_done(&coherence->inuse_queries, now_of(coherence), coherence->lease_ms);
}

int coherence_acknowledge(struct coherence *coherence, struct lease_client *client, uint64_t recall_seq)
{
    if (!leases_acknowledge(&coherence->leases, &client->holder, recall_seq))
        return -EINVAL;
    waits_acknowledge(&coherence->waits, &client->wait_queue, recall_seq);
    waits_acknowledge(&coherence->waits, &client->advisory_queue, recall_seq);
    client->is_unresponsive = false;
    return 0;
}

struct lease_client *coherence_next_expired(struct coherence *coherence)
{
    int64_t now_ms = now_of(coherence), since_ms;
    struct lease_client *client;
    waits_tick(&coherence->waits, now_ms, coherence->lease_ms);
    TAILQ_FOREACH(client, &coherence->clients, list) {
        apply_deadlines(coherence, client, now_ms);
        if (waits_since(&client->advisory_queue, &since_ms) && now_ms - since_ms >= ADVISORY_TIMEOUT_MS) {
            waits_drain(&coherence->waits, &client->advisory_queue);
            client->is_unresponsive = true;
        }
        bool is_ack_overdue = !client->awaits_reclaim && waits_since(&client->wait_queue, &since_ms) &&
                              now_ms - since_ms >= coherence->lease_ms;
        if (!client->must_close && !is_ack_overdue && now_ms - client->last_recv_ms < coherence->lease_ms)
            continue;
        coherence->expired++;
        return client;
    }
    return NULL;
}

void coherence_info(const struct coherence *coherence, struct kv_fields *fields)
{
    const struct leases *leases = &coherence->leases;
    fields_gauge(fields, "leases.term_ms", (uint64_t)coherence->lease_ms, "The lease duration.");
    fields_export_as(fields, "leases.duration_ms");
    fields_gauge(fields, "leases.sessions", coherence->client_count, "Sessions that have requested leases.");
    fields_gauge(fields, "leases.count", leases->count, "Leases held.");
    fields_export_as(fields, "leases.held");
    fields_gauge(fields, "leases.max", leases->max, "The limit for leases.");
    fields_gauge(fields, "leases.memory_bytes", leases->memory_bytes, "Memory used by the lease table.");
    fields_counter(fields, "leases.granted", leases->granted, "Leases granted.");
    fields_counter(fields, "leases.recalled", leases->recalled, "Leases recalled.");
    fields_counter(fields, "leases.recall_messages", coherence->messages, "Recall notifications sent.");
    fields_counter(fields, "leases.pushed_out", leases->evicted, "Leases recalled because the lease table was full.");
    fields_counter(fields, "leases.damped", leases->throttled,
                   "Leases withheld because the name or directory was recalled too often.");
    fields_counter(fields, "leases.lapsed", coherence->expired, "Sessions that lost their leases by a timeout.");
    fields_export_as(fields, "leases.timeouts");
    fields_gauge(fields, "leases.farewell_bytes", coherence->inuse_queries.bytes,
                 "Memory of unlinked files that wait for an in-use query.");
    fields_export_as(fields, "leases.unlinked_bytes");
    fields_gauge(fields, "leases.answers_waiting", coherence->waits.count,
                 "Replies waiting for recalls to be acknowledged.");
    fields_export_as(fields, "leases.replies_waiting");
    fields_counter(fields, "leases.answers_waited", coherence->waits.total, "Replies that had to wait for a recall.");
    fields_export_as(fields, "leases.replies_waited");
}
