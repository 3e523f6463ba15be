#include "fsd/request/recalls.h"

#include "fsd/cache/fuse_epoch.h"
#include "fsd/cache/watchdog.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <stdio.h>

static void begin_epoch(const struct recalls *recalls)
{
    if (recalls->uses_epochs)
        epoch_begins(fuse_session_fd(recalls->fs->session));
}

/* False: a program has yet to make the inode, from an older answer. */
static bool attributes_expire(struct fs *fs, uint64_t id)
{
    return fuse_lowlevel_notify_inval_inode(fs->session, ino_of_id(id), -1, 0) != -ENOENT || !fs_kernel_knows(fs, id);
}

static void forget_waiting(struct recalls *recalls)
{
    uv_timer_stop(&recalls->timer);
    recalls->nodes.len = 0;
    recalls->entries = false;
    recalls->waits = 0;
}

static void acknowledge(struct recalls *recalls)
{
    uint64_t ticket = recalls->ticket;
    recalls->ticket = 0;
    forget_waiting(recalls);
    if (ticket)
        recalls->acknowledge(recalls->user, ticket);
}

static void end_epochs(void *user)
{
    struct recalls *recalls = user;
    recalls->uses_epochs = false;
    recalls->notifier->no_epochs = true;
    if (recalls->guard)
        guard_end_epochs(recalls->guard);
    log_info("an overlay uses this mount as a layer: the kernel caches no names from now on");
}

void recalls_init(struct recalls *recalls, uv_loop_t *loop, struct fs *fs, struct notifier *notifier,
                  void (*on_done)(void *user, uint64_t ticket), void *user)
{
    *recalls = (struct recalls){.fs = fs, .notifier = notifier, .acknowledge = on_done, .user = user};
    uv_timer_init(loop, &recalls->timer);
    uv_timer_init(loop, &recalls->soon);
    recalls->timer.data = recalls->soon.data = recalls;
    overlay_init(&recalls->overlay, loop, fs, end_epochs, recalls);
}

void recalls_start(struct recalls *recalls, bool notifies)
{
    struct fs *fs = recalls->fs;
    recalls->started = notifies;
    fs->keeps_entries = notifies && !fs->submounts && epoch_begins(fuse_session_fd(fs->session));
    recalls->uses_epochs = recalls->recalls_entries = fs->keeps_entries;
    recalls->notifier->no_epochs = !fs->keeps_entries;
    fs->leased = notifies && recalls->held;
    known_trust(&fs->known, fs->leased);
}

void recalls_close(struct recalls *recalls)
{
    recalls->started = false;
    acknowledge(recalls);
    buf_close(&recalls->nodes);
    overlay_close(&recalls->overlay);
    uv_close((uv_handle_t *)&recalls->timer, NULL);
    uv_close((uv_handle_t *)&recalls->soon, NULL);
}

static bool attributes_of_waiting_expire(struct recalls *recalls)
{
    bool all = true;
    uint64_t id;
    for (size_t at = 0; at < recalls->nodes.len; at += sizeof id) {
        memcpy(&id, recalls->nodes.data + at, sizeof id);
        all &= attributes_expire(recalls->fs, id);
    }
    return all;
}

/* Makes everything invalid that the waiting notices are about, without taking a lock. If the kernel is just making an
 * inode from an older answer, it will look it up again, since its name is of the previous epoch. */
static void expire_waiting(struct recalls *recalls)
{
    begin_epoch(recalls);
    attributes_of_waiting_expire(recalls);
    recalls->stuck++;
}

static void expire_all(struct recalls *recalls)
{
    struct fs *fs = recalls->fs;
    if (!recalls->started)
        return;
    begin_epoch(recalls);
    attributes_expire(fs, FUSE_ROOT_ID);
    for (size_t i = 0; i < fs->inodes.capacity; i++)
        if (fs->inodes.slots[i].id)
            attributes_expire(fs, fs->inodes.slots[i].id);
}

static void on_soon(uv_timer_t *soon) { expire_all(soon->data); }

void recalls_expire_soon(struct recalls *recalls)
{
    if (recalls->started)
        uv_timer_start(&recalls->soon, on_soon, 0, 0);
}

void recalls_held(struct recalls *recalls, bool held)
{
    struct fs *fs = recalls->fs;
    recalls->held = held;
    fs->leased = held && recalls->started;
    fs->recall_count++;
    known_trust(&fs->known, fs->leased);
    if (recalls->started)
        refresh_recalled(&fs->refresh, 0);
    if (held)
        return;
    recalls->lost++;
    expire_all(recalls);
    acknowledge(recalls); /* in case the session still lives: the kernel shows nothing old any more */
}

static void on_stuck(uv_timer_t *timer)
{
    struct recalls *recalls = timer->data;
    /* A recall that only waits for a batch of an overlay's notices must not cause an epoch. */
    bool is_delayed = recalls->overlay.state == OVERLAY_EXPIRING;
    if (recalls->waits < RECALLS_UNKNOWN_MAX && (is_delayed || !attributes_of_waiting_expire(recalls))) {
        recalls->waits++;
        uv_timer_start(timer, on_stuck, RECALLS_STUCK_MS, 0);
        return;
    }
    expire_waiting(recalls);
    recalls->fs->pages_late = true;
    acknowledge(recalls);
}

/* False: there was no room for the notice, or for the node's id. */
static bool give_notice(struct recalls *recalls, const struct kv_change *change)
{
    struct fs *fs = recalls->fs;
    bool named = kv_change_is_named(change);
    if (named || change->kind == KV_CHANGE_ALL)
        recalls->entries = true;
    if (!named && buf_append(&recalls->nodes, &change->id, sizeof change->id) < 0) {
        attributes_expire(fs, change->id);
        return false;
    }
    return notifier_change(recalls->notifier, change);
}

void recalls_take(struct recalls *recalls, const struct kv_recall *recall)
{
    bool noticed = false, queued = false, whole = false;
    size_t missed = 0;
    recalls->fs->recall_count++;
    recalls->ticket = recall->ticket;
    recalls->received += recall->count;
    for (size_t i = 0; i < recall->count; i++) {
        const struct kv_change *change = &recall->changes[i];
        if (change->kind != KV_CHANGE_RIGHTS) /* rights leave the directory as it was */
            known_recall(&recalls->fs->known, change->id);
        if (change->kind == KV_CHANGE_DATA)
            known_recall_listing(&recalls->fs->known, change->id);
        if (!kv_change_is_named(change))
            refresh_recalled(&recalls->fs->refresh, change->id);
    }
    for (size_t i = 0; i < recall->count && recalls->started; i++) {
        const struct kv_change *change = &recall->changes[i];
        if (!fs_kernel_knows(recalls->fs, change->id) || (kv_change_is_named(change) && !recalls->recalls_entries))
            continue;
        noticed = true;
        whole |= change->kind == KV_CHANGE_ALL;
        bool fits = give_notice(recalls, change);
        queued |= fits;
        missed += !fits;
    }
    if (missed || whole) { /* only an epoch reaches every entry of a directory */
        expire_waiting(recalls);
        recalls->fs->pages_late |= queued;
        acknowledge(recalls);
    } else if (!noticed && !uv_is_active((uv_handle_t *)&recalls->timer)) {
        acknowledge(recalls);
    } else if (!uv_is_active((uv_handle_t *)&recalls->timer)) {
        uv_timer_start(&recalls->timer, on_stuck, RECALLS_STUCK_MS, 0);
    }
}

void recalls_told(struct recalls *recalls)
{
    recalls->fs->pages_late = false;
    acknowledge(recalls);
    overlay_on_notified(&recalls->overlay);
}

void recalls_before_renamed(struct recalls *recalls, const struct fs_call *call)
{
    if (recalls->entries)
        begin_epoch(recalls);
    overlay_on_rename(&recalls->overlay, &call->target);
    if (call->flags & RENAME_EXCHANGE)
        overlay_on_rename(&recalls->overlay, &call->dentry);
}
