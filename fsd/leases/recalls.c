#include "fsd/leases/recalls.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/contended_dirs.h"
#include "fsd/coherence/moved_dirs.h"
#include "fsd/coherence/timed_names.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/keeper/records.h"
#include "fsd/request/call.h"
#include "fsd/request/inode_refresh.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdio.h>
#include <sys/param.h>
#include <unistd.h>
#include <xxhash.h>

enum { RETRY_MS_FIRST = 1, RETRY_MS_MAX = 100 }; /* the retries end when the kernel creates or forgets the inode */
enum { AWAIT_POLL_US = 1000, AWAIT_POLLS_MAX = 50 };

struct pending_dir {
    uint64_t id;
    uint64_t seq; /* the notification after which none of its recalled dentries is valid */
};

/* A collision only blocks a directory unnecessarily. */
static uint64_t hash_name(uint64_t dir, struct bytes name)
{
    return XXH3_64bits_withSeed(name.data, name.len, dir) | 1;
}

/* Invalidates the inode's attributes. Returns false if the kernel has yet to create the inode from an older reply. */
static bool expire_attrs(struct fs *fs, uint64_t id)
{
    return kernel_notify_attrs(fs->conn, ino_of_id(id)) != -ENOENT || !fs_kernel_has_inode(fs, id);
}

/* A mapping never revalidates its pages, so they are dropped with their lease, or by the refresh that follows. */
static bool may_be_mapped(const struct fs *fs, uint64_t id)
{
    const struct inode_state *state = attr_barrier_state(fs->barrier, id);
    return state->contents != PART_ABSENT && (fs_has_handles(fs) ? fs_is_open(fs, id) : state->is_file);
}

/* The refresh of an open file shows whether its data has changed, and only then drops the pages. */
static bool awaits_data_version(const struct fs *fs, uint64_t id)
{
    return fs_is_open(fs, id) && attr_barrier_state(fs->barrier, id)->bytes > INLINE_BYTES_MAX;
}

/* Runs when the mount has leases again. An earlier drop would block programs that run from the mount. */
static void refresh_open_files(struct recalls *recalls)
{
    struct fs *fs = recalls->fs;
    for (size_t i = 0; i < fs->inodes.capacity; i++) {
        uint64_t id = fs->inodes.entries[i].id;
        if (id && fs_has_handles(fs))
            inode_refresh_soon(fs->refresh, id);
        else if (id && may_be_mapped(fs, id))
            notifier_inode(recalls->notifier, id, true);
    }
}

static void clear_pending(struct recalls *recalls)
{
    uv_timer_stop(&recalls->timer);
    recalls->ids.len = recalls->dirs.len = 0;
    hash_set_free(&recalls->names);
    recalls->nameless_seq = 0;
    recalls->waits = 0;
    recalls->needs_notifier = false;
}

static void share_lease_end(const struct recalls *recalls)
{
    if (recalls->shared_end_ms)
        *recalls->shared_end_ms = recalls->fs->lease.end_ms;
}

static void acknowledge_now(struct recalls *recalls)
{
    uint64_t recall_seq = recalls->recall_seq;
    recalls->recall_seq = 0;
    clear_pending(recalls);
    cache_lease_on_recalled(&recalls->fs->lease);
    share_lease_end(recalls);
    if (recall_seq)
        recalls->acknowledge(recalls->user, recall_seq);
}

static void on_stuck(uv_timer_t *timer);

static void start_timer(struct recalls *recalls)
{
    if (!uv_is_active((uv_handle_t *)&recalls->timer))
        uv_timer_start(&recalls->timer, on_stuck, RECALLS_STUCK_MS, 0);
}

static void acknowledge(struct recalls *recalls)
{
    if (recalls->recall_seq && timed_names_has_stale(recalls->fs))
        start_timer(recalls);
    else
        acknowledge_now(recalls);
}

void recalls_init(struct recalls *recalls, uv_loop_t *loop, struct fs *fs, struct notifier *notifier,
                  void (*on_done)(void *user, uint64_t recall_seq), void *user)
{
    *recalls = (struct recalls){.fs = fs, .notifier = notifier, .acknowledge = on_done, .user = user};
    uv_timer_init(loop, &recalls->timer);
    uv_timer_init(loop, &recalls->expire_timer);
    uv_timer_init(loop, &recalls->retry_timer);
    uv_timer_init(loop, &recalls->rename_timer);
    recalls->timer.data = recalls->rename_timer.data = recalls->retry_timer.data = recalls->expire_timer.data = recalls;
    stacked_mounts_init(&recalls->stacked, loop, fs);
}

/* The probe is an epoch, so a successor uses the first daemon's result. */
static bool has_epochs(const struct fs *fs)
{
    struct journal_header *header = fs->journal ? fs->journal->header : NULL;
    if (header && header->restarts)
        return header->flags & JOURNAL_CACHES_NAMES;
    if (fs->submounts || kernel_notify_epoch(fs->conn) < 0)
        return false;
    if (header)
        header->flags |= JOURNAL_CACHES_NAMES;
    return true;
}

void recalls_start(struct recalls *recalls, bool notifies)
{
    struct fs *fs = recalls->fs;
    recalls->started = notifies;
    fs->uses_epochs = fs->caches_entries = notifies && !stacked_mounts_inherit(&recalls->stacked) && has_epochs(fs);
    recalls->notifier->no_epochs = !fs->caches_entries;
    fs->timed_names->is_enabled = notifies && !fs->caches_entries && fs_records_dentries(fs);
    fs->lease.is_held = notifies && recalls->has_leases;
    meta_cache_set_enabled(&fs->meta_cache, fs->lease.is_held);
}

void recalls_close(struct recalls *recalls)
{
    recalls->started = false;
    acknowledge_now(recalls);
    buf_close(&recalls->ids);
    buf_close(&recalls->dirs);
    buf_close(&recalls->unexpired);
    stacked_mounts_close(&recalls->stacked);
    uv_close((uv_handle_t *)&recalls->timer, NULL);
    uv_close((uv_handle_t *)&recalls->expire_timer, NULL);
    uv_close((uv_handle_t *)&recalls->retry_timer, NULL);
    uv_close((uv_handle_t *)&recalls->rename_timer, NULL);
}

static bool expire_pending_attrs(struct recalls *recalls)
{
    bool all = true;
    BUF_FOREACH(const uint64_t, id, &recalls->ids)
        all &= expire_attrs(recalls->fs, *id);
    return all;
}

/* Invalidates everything that the pending notifications cover, without taking a lock. An inode that the kernel is still
 * creating from an older reply will be looked up again, because its dentry belongs to the previous epoch or
 * has timed out. */
static void expire_pending(struct recalls *recalls, const char *cause)
{
    notifier_begin_epoch(recalls->notifier, cause);
    timed_names_on_dir_recall(recalls->fs, 0);
    expire_pending_attrs(recalls);
    recalls->stuck++;
}

static void on_retry_timer(uv_timer_t *timer)
{
    struct recalls *recalls = timer->data;
    BUF_FILTER(uint64_t, id, &recalls->unexpired, !expire_attrs(recalls->fs, *id));
    uv_timer_set_repeat(timer, MIN(uv_timer_get_repeat(timer) + 1, RETRY_MS_MAX));
    if (!recalls->unexpired.len)
        uv_timer_stop(timer);
}

/* The notifier's retries could wait for a directory's lock until after the reconnect, and end with an epoch. */
static void expire_when_created(struct recalls *recalls, uint64_t id)
{
    if (buf_append(&recalls->unexpired, &id, sizeof id) == 0)
        uv_timer_start(&recalls->retry_timer, on_retry_timer, RETRY_MS_FIRST, RETRY_MS_FIRST);
    else
        notifier_inode(recalls->notifier, id, false);
}

void recalls_expire_all(struct recalls *recalls)
{
    struct fs *fs = recalls->fs;
    if (!recalls->started)
        return;
    attr_barrier_on_leases_ended(fs->barrier);
    if (fs->uses_epochs)
        unleased_names_mark_all(fs);
    timed_names_on_leases_ended(fs);
    expire_attrs(fs, FUSE_ROOT_ID);
    recalls->unexpired.len = 0;
    for (size_t i = 0; i < fs->inodes.capacity; i++)
        if (fs->inodes.entries[i].id && !expire_attrs(fs, fs->inodes.entries[i].id))
            expire_when_created(recalls, fs->inodes.entries[i].id);
}

/* The wait is short, because an inode whose FORGET has not been read is missing too, and is never created. */
void recalls_await_expiry(struct recalls *recalls)
{
    struct buf *unexpired = &recalls->unexpired;
    const uint64_t *ids = (const void *)unexpired->data;
    for (unsigned polls = 0; unexpired->len && polls < AWAIT_POLLS_MAX;) {
        if (expire_attrs(recalls->fs, ids[unexpired->len / sizeof *ids - 1])) {
            unexpired->len -= sizeof *ids;
        } else {
            usleep(AWAIT_POLL_US);
            polls++;
        }
    }
    on_retry_timer(&recalls->retry_timer);
}

static void on_expire_timer(uv_timer_t *timer) { recalls_expire_all(timer->data); }

void recalls_expire_soon(struct recalls *recalls)
{
    meta_cache_set_enabled(&recalls->fs->meta_cache, recalls->fs->lease.is_held);
    if (recalls->started)
        uv_timer_start(&recalls->expire_timer, on_expire_timer, 0, 0);
}

void recalls_on_cache_lease(struct recalls *recalls, int64_t end_ms, bool is_shortened)
{
    cache_lease_renew(&recalls->fs->lease, end_ms, recalls->recall_seq);
    share_lease_end(recalls);
    unleased_names_on_renewal(recalls->fs);
    if (!is_shortened || !recalls->started)
        return;
    recalls_expire_all(recalls); /* the kernel has longer timeouts */
    refresh_open_files(recalls);
}

void recalls_set_leased(struct recalls *recalls, bool has_leases)
{
    struct fs *fs = recalls->fs;
    recalls->has_leases = has_leases;
    fs->lease.is_held = has_leases && recalls->started;
    fs->recall_count++;
    meta_cache_set_enabled(&fs->meta_cache, fs->lease.is_held);
    block_prefetcher_cancel_pieces(&fs->block_prefetcher);
    if (fs->lease.is_held) {
        for (struct open_file *file = LIST_FIRST(&fs->open_files.writers); file; file = LIST_NEXT(file, writer_link))
            file->inode->has_no_capability = false; /* the mount may have missed a recall */
        attr_barrier_on_leases_ended(fs->barrier);
        refresh_open_files(recalls);
    }
    if (has_leases)
        return;
    recalls->lost++;
    recalls_expire_all(recalls);
    acknowledge_now(recalls); /* the session may still be alive, and the kernel now has no stale data */
}

/* A dentry's notification may be queued after a page that stays locked until an earlier recall is acknowledged. */
static void acknowledge_nameless(struct recalls *recalls)
{
    if (!recalls->nameless_seq)
        return;
    recalls->acknowledge(recalls->user, recalls->nameless_seq);
    recalls->nameless_seq = 0;
}

static void block_pending_dirs(struct recalls *recalls)
{
    BUF_FOREACH(const struct pending_dir, dir, &recalls->dirs)
        if (!contended_dirs_block(recalls->fs, dir->id, dir->seq))
            unleased_names_mark(recalls->fs, dir->id);
}

/* Returns how many directories have a recalled dentry that may still be valid. */
static size_t count_stale_dirs(const struct recalls *recalls)
{
    size_t count = 0;
    BUF_FOREACH(const struct pending_dir, dir, &recalls->dirs)
        count += dir->seq > notifier_sent_seq(recalls->notifier);
    return count;
}

/* Returns whether waiting for the notifier is better than blocking the directories, which could end with an epoch. */
static bool should_await_names(struct recalls *recalls)
{
    size_t count = count_stale_dirs(recalls);
    bool is_many = count > CONTENDED_DIRS_MAX / 2;
    uint64_t sent_seq = notifier_sent_seq(recalls->notifier);
    if (is_many && sent_seq != recalls->sent_seq)
        recalls->waits = 0;
    recalls->sent_seq = sent_seq;
    return is_many || !recalls->fs->meta_cache.locking_writes || (count && recalls->fs->contended_dirs->lacks_stacks);
}

/* A writer on another host waits for each recall, so nothing may stay pending without the timer. */
static void check_invariants(const struct recalls *recalls)
{
    const struct pending_dir *dirs = (const void *)recalls->dirs.data;
    size_t count = recalls->dirs.len / sizeof *dirs;
    bool has_work = recalls->recall_seq || recalls->names || recalls->ids.len;
    CHECK(!has_work || uv_is_active((const uv_handle_t *)&recalls->timer));
    CHECK(!count || (recalls->names && dirs[count - 1].seq <= recalls->notifier->queued_entries));
    CHECK(!recalls->fs->uses_epochs || !recalls->fs->timed_names->is_enabled);
}

static void on_stuck(uv_timer_t *timer)
{
    struct recalls *recalls = timer->data;
    if (recalls->names)
        fs_on_notifier_stuck(recalls->fs, recalls->notifier->queued_entries);
    bool has_names = recalls->fs->uses_epochs && recalls->names && recalls->notifier->unsent_entries;
    bool is_expired = expire_pending_attrs(recalls);
    /* The recall may only be waiting for one batch of expiries. */
    bool is_expiring = recalls->stacked.state == STACKED_EXPIRING && !recalls->stacked.is_paused;
    bool awaits_names = has_names && (is_expiring || should_await_names(recalls));
    bool waits = (!is_expired || awaits_names) && recalls->waits < RECALLS_WAITS_MAX;
    if (waits || (is_expired && timed_names_has_stale(recalls->fs))) {
        recalls->waits += waits;
        uv_timer_start(timer, on_stuck, RECALLS_STUCK_MS, 0);
        if (is_expired)
            acknowledge_nameless(recalls);
        return;
    }
    if (!is_expired)
        expire_pending(recalls, "the kernel has not finished a lookup of a changed file");
    else if (has_names)
        block_pending_dirs(recalls);
    recalls->stuck += is_expired;
    acknowledge(recalls);
}

/* Like the other queue_ functions with a result, returns false if the notifier's queue is full or memory runs out. */
static bool queue_name(struct recalls *recalls, const struct kv_invalidation *change)
{
    struct fs *fs = recalls->fs;
    if (!hash_set_add(&recalls->names, hash_name(change->id, change->name)) ||
        !notifier_change(recalls->notifier, change))
        return false;
    uint64_t seq = contended_dirs_expiry_seq(fs, change->id, change->name);
    uint64_t id = dentries_find(&fs->dentries, change->id, change->name);
    recalls->needs_notifier |= seq > notifier_sent_seq(recalls->notifier) ||
                               (id && lookup_counts_has_flag(&fs->inodes, id, LOOKUP_DIRECTORY)); /* dir_follower.h */
    struct pending_dir dir = {change->id, MIN(seq, recalls->notifier->queued_entries)},
                       *dirs = (void *)recalls->dirs.data;
    uint64_t *stored_seq = dentries_expiry_seq(&fs->dentries, change->id, change->name);
    if (stored_seq && change->kind == KV_INVAL_ENTRY)
        *stored_seq = dir.seq;
    size_t count = recalls->dirs.len / sizeof dir;
    if (!count || dirs[count - 1].id != dir.id)
        return buf_append(&recalls->dirs, &dir, sizeof dir) == 0;
    dirs[count - 1].seq = MAX(dirs[count - 1].seq, dir.seq);
    return true;
}

struct dir_expiry {
    struct recalls *recalls;
    bool fits;
};

static void queue_child(void *user, uint64_t dir, struct bytes name)
{
    struct dir_expiry *expiry = user;
    expiry->fits = expiry->fits && queue_name(expiry->recalls, &(struct kv_invalidation){dir, KV_INVAL_PERMS, name});
}

static bool queue_all_names(struct recalls *recalls, uint64_t dir)
{
    struct dir_expiry expiry = {recalls, revalidations_on_leases_ended(recalls->fs, dir)};
    dentries_visit_children(&recalls->fs->dentries, dir, queue_child, &expiry);
    return expiry.fits;
}

static bool queue_notification(struct recalls *recalls, const struct kv_invalidation *change)
{
    struct fs *fs = recalls->fs;
    if (kv_invalidation_has_name(change))
        return queue_name(recalls, change);
    recalls->needs_notifier |= may_be_mapped(fs, change->id);
    if (buf_append(&recalls->ids, &change->id, sizeof change->id) < 0) {
        expire_attrs(fs, change->id);
        return false;
    }
    return notifier_change(recalls->notifier, change) &&
           (change->kind != KV_INVAL_NAMES || !fs->uses_epochs || queue_all_names(recalls, change->id));
}

/* Returns whether the notifier is probably waiting for a directory's lock, on which no pending recall depends. */
static bool may_bypass_notifier(const struct recalls *recalls)
{
    return !recalls->needs_notifier && recalls->notifier->unsent_entries &&
           (recalls->names || recalls->fs->meta_cache.locking_writes);
}

/* Returns why only a new epoch can invalidate all the recalled dentries, or NULL. */
static const char *epoch_cause_of(const struct recalls *recalls, const struct kv_invalidation *change)
{
    struct fs *fs = recalls->fs;
    if (change->kind == KV_INVAL_ALL &&
        (change->id == FUSE_ROOT_ID || lookup_counts_has_flag(&fs->inodes, change->id, LOOKUP_DIRECTORY)))
        return "the server has recalled a whole tree";
    if (change->kind == KV_INVAL_NAMES && fs->uses_epochs && !dentries_is_complete(&fs->dentries, clock_now_ms()))
        return "the server has recalled a whole directory, and not all cached names are recorded";
    return NULL;
}

/* Dropping a dentry unmounts what is mounted there. A moved directory takes its mounts along if the dentry times out
 * instead. Without FUSE_EXPIRE_ONLY, the notification for an unchanged name drops it too. */
static bool may_unmount(const struct fs *fs, const struct kv_invalidation *change)
{
    if (change->kind == KV_INVAL_PERMS)
        return !fs->conn->features.can_expire_entries;
    uint64_t id = dentries_find(&fs->dentries, change->id, change->name);
    return id && lookup_counts_has_flag(&fs->inodes, id, LOOKUP_DIRECTORY) &&
           moved_dirs_may_have_mount(fs, change->id, change->name, 0);
}

/* Returns whether the kernel must get a notification for a recalled name. */
static bool recall_name(struct recalls *recalls, const struct kv_invalidation *change)
{
    struct fs *fs = recalls->fs;
    bool notifies = fs->uses_epochs || (timed_names_is_valid(fs, change->id, change->name) && !may_unmount(fs, change));
    timed_names_on_recall(fs, change, notifies ? recalls->notifier->queued_entries + 1 : TIMED_NAMES_NO_SEQ);
    return notifies;
}

void recalls_on_recall(struct recalls *recalls, const struct kv_recall *recall)
{
    bool must_notify = false;
    const char *epoch_cause = NULL;
    size_t missed = 0;
    recalls->fs->recall_count++;
    if (!recalls->names && !timed_names_has_stale(recalls->fs))
        recalls->nameless_seq = recalls->recall_seq;
    recalls->recall_seq = recall->ticket;
    recalls->received += recall->count;
    for (size_t i = 0; i < recall->count; i++)
        meta_cache_cancel_report(&recalls->fs->meta_cache, &recall->invalidations[i]);
    prefetcher_report(&recalls->fs->prefetcher); /* the recall may be a probe before an eviction */
    for (size_t i = 0; i < recall->count; i++) {
        const struct kv_invalidation *change = &recall->invalidations[i];
        meta_cache_recall(&recalls->fs->meta_cache, change);
        open_files_set_no_capability(&recalls->fs->open_files, change->id, false);
        if (!kv_invalidation_has_name(change))
            attr_barrier_note(recalls->fs->barrier, change->id, INODE_LEASE_ENDED);
    }
    for (size_t i = 0; i < recall->count && recalls->started; i++) {
        struct kv_invalidation widened = recall->invalidations[i], *change = &widened;
        if (change->kind == KV_INVAL_ATTR && may_be_mapped(recalls->fs, change->id) &&
            !awaits_data_version(recalls->fs, change->id))
            change->kind = KV_INVAL_DATA;
        if (change->kind == KV_INVAL_ALL && may_be_mapped(recalls->fs, change->id))
            notifier_inode(recalls->notifier, change->id, true);
        inode_refresh_soon(recalls->fs->refresh, change->id);
        if (!fs_kernel_has_inode(recalls->fs, change->id) ||
            (kv_invalidation_has_name(change) && !recall_name(recalls, change)))
            continue;
        must_notify = true;
        if (change->kind == KV_INVAL_NAMES)
            timed_names_on_dir_recall(recalls->fs, change->id);
        if (!epoch_cause)
            epoch_cause = epoch_cause_of(recalls, change);
        if (change->kind == KV_INVAL_ENTRY || change->kind == KV_INVAL_DATA)
            contended_dirs_on_recall(recalls->fs, change->id);
        bool fits = queue_notification(recalls, change);
        if (fits && change->kind == KV_INVAL_DATA)
            attr_barrier_note(recalls->fs->barrier, change->id, INODE_DROP_QUEUED);
        missed += !fits;
    }
    if (missed || epoch_cause) {
        expire_pending(recalls, missed ? "too many invalidations are pending" : epoch_cause);
        acknowledge(recalls);
    } else if (!must_notify && !uv_is_active((uv_handle_t *)&recalls->timer)) {
        acknowledge(recalls);
    } else if (may_bypass_notifier(recalls) && expire_pending_attrs(recalls)) {
        if (recalls->names)
            fs_on_notifier_stuck(recalls->fs, recalls->notifier->queued_entries);
        acknowledge(recalls);
    } else {
        start_timer(recalls);
    }
    check_invariants(recalls);
}

void recalls_on_notified(struct recalls *recalls)
{
    acknowledge(recalls);
    stacked_mounts_on_notified(&recalls->stacked);
}

static bool is_pending(const struct recalls *recalls, const struct fs_dentry *dentry)
{
    return hash_set_has(recalls->names, hash_name(dentry->dir, bytes_make(dentry->name, dentry->name_len)));
}

static bool has_changed_inode(const struct kv_reply *reply, uint64_t id)
{
    for (size_t i = 0; reply->has_post_op && reply->post_op_attrs && i < reply->post_op_count; i++)
        if (reply->post_op_attrs[i].id == id)
            return true;
    return false;
}

static bool is_recalled(const struct recalls *recalls, const struct fs_dentry *dentry)
{
    return is_pending(recalls, dentry) || contended_dirs_is_blocked(recalls->fs, dentry->dir);
}

static bool may_be_stale(const struct recalls *recalls, const struct fs_dentry *dentry)
{
    return recalls->fs->uses_epochs && contended_dirs_may_be_valid(recalls->fs, dentry) &&
           (is_recalled(recalls, dentry) || unleased_names_has(recalls->fs, dentry->dir));
}

bool recalls_needs_moved_inode(struct recalls *recalls, const struct fs_call *call, const struct kv_reply *reply)
{
    return !(reply->has_post_op && reply->post_op_attrs) &&
           (may_be_stale(recalls, &call->dentry) ||
            (call->flags & RENAME_EXCHANGE && may_be_stale(recalls, &call->target)));
}

static void on_dentry_moved(struct recalls *recalls, const struct fs_dentry *from, const struct fs_dentry *to,
                            const struct kv_reply *reply)
{
    struct fs *fs = recalls->fs;
    stacked_mounts_on_rename(&recalls->stacked, to);
    if (!fs->uses_epochs || !contended_dirs_may_be_valid(fs, from))
        return;
    unleased_names_on_rename(fs, from->dir, to);
    bool is_unleased = unleased_names_has(fs, from->dir), blocks = is_recalled(recalls, from);
    if (is_unleased)
        unleased_names_mark_moved(fs, to);
    if (!contended_dirs_on_rename(fs, from->dir, to, blocks) ||
        ((is_unleased || blocks) && !has_changed_inode(reply, from->id)))
        notifier_begin_epoch(recalls->notifier, "another host has replaced a file while this host renamed it");
}

static void on_rename_timer(uv_timer_t *timer)
{
    const struct recalls *recalls = timer->data;
    for (struct fs_call *call = recalls->fs->calls.awaiting, *next; call; call = next) {
        next = call->next_awaiting;
        if (call->dentry.dir && call->target.dir)
            fs_stop_awaiting(call, 0);
    }
}

bool recalls_delay_rename(struct recalls *recalls, struct fs_call *call)
{
    if (!recalls->fs->client || !timed_names_delays_rename(call))
        return false;
    fs_await_kernel(call, false);
    if (!uv_is_active((uv_handle_t *)&recalls->rename_timer))
        uv_timer_start(&recalls->rename_timer, on_rename_timer, RECALLS_STUCK_MS, 0);
    return true;
}

void recalls_on_rename(struct recalls *recalls, const struct fs_call *call, const struct kv_reply *reply)
{
    on_dentry_moved(recalls, &call->dentry, &call->target, reply);
    if (call->flags & RENAME_EXCHANGE)
        on_dentry_moved(recalls, &call->target, &call->dentry, reply);
}

void recalls_on_removal(struct recalls *recalls) { expire_pending_attrs(recalls); }
