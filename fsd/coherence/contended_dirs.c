#include "fsd/coherence/contended_dirs.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/deferred_requests.h"
#include "fsd/coherence/revalidations.h"
#include "fsd/host/proc.h"
#include "fsd/state/fs.h"

#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

static uint64_t now_ms(const struct fs *fs) { return uv_now(fs->deadlines.timer.loop); }

static bool is_sent(const struct fs *fs, uint64_t seq) { return notifier_sent_seq(fs->notifier) >= seq; }

/* Also removes the directories that are no longer contended, which invalidates earlier results. */
static struct contended_dir *find(struct fs *fs, uint64_t id)
{
    struct contended_dirs *contended = fs->contended_dirs;
    for (unsigned i = contended->count; i--;) {
        struct contended_dir *dir = &contended->dirs[i];
        if (now_ms(fs) >= dir->until_ms && is_sent(fs, dir->blocked_seq))
            *dir = contended->dirs[--contended->count];
        else if (dir->id == id)
            return dir;
    }
    return NULL;
}

bool contended_dirs_has(struct fs *fs, uint64_t id) { return find(fs, id); }

bool contended_dirs_is_blocked(struct fs *fs, uint64_t id)
{
    const struct contended_dir *dir = find(fs, id);
    return dir && !is_sent(fs, dir->blocked_seq);
}

uint64_t contended_dirs_expiry_seq(struct fs *fs, uint64_t dir, struct bytes name)
{
    if (!find(fs, dir) || !dentries_is_complete(&fs->dentries, clock_now_ms()))
        return UINT64_MAX;
    const uint64_t *seq = dentries_expiry_seq(&fs->dentries, dir, name);
    return seq ? *seq : 0;
}

bool contended_dirs_may_be_valid(struct fs *fs, const struct fs_dentry *dentry)
{
    return !is_sent(fs, contended_dirs_expiry_seq(fs, dentry->dir, fs_dentry_name(dentry)));
}

static void set_expiry_seq(struct fs *fs, uint64_t dir, struct bytes name, uint64_t seq)
{
    uint64_t *stored = dentries_expiry_seq(&fs->dentries, dir, name);
    if (stored)
        *stored = seq;
}

void contended_dirs_on_cached(struct fs *fs, uint64_t dir, struct bytes name)
{
    set_expiry_seq(fs, dir, name, UINT64_MAX);
}

bool contended_dirs_expire_name(struct fs *fs, uint64_t dir, struct bytes name)
{
    bool is_final = !revalidations_is_pending(fs, dentries_find(&fs->dentries, dir, name));
    bool is_queued = notifier_expire_entry(fs->notifier, dir, name);
    set_expiry_seq(fs, dir, name, is_queued && is_final ? fs->notifier->queued_entries : UINT64_MAX);
    return is_queued;
}

static void expire_if_valid(void *user, uint64_t dir, struct bytes name)
{
    struct fs *fs = user;
    const uint64_t *seq = dentries_expiry_seq(&fs->dentries, dir, name);
    if (seq && *seq == UINT64_MAX)
        contended_dirs_expire_name(fs, dir, name);
}

static bool is_large(const struct fs *fs, uint64_t id)
{
    return dentries_visit_children(&fs->dentries, id, NULL, NULL) > CONTENDED_DIRS_NAMES_MAX;
}

/* Starts or extends the directory's contention. Returns NULL if the table is full. */
static struct contended_dir *add(struct fs *fs, uint64_t id)
{
    struct contended_dirs *contended = fs->contended_dirs;
    struct contended_dir *dir = find(fs, id);
    if (!dir && contended->count == CONTENDED_DIRS_MAX)
        return NULL;
    if (!dir) {
        dir = &contended->dirs[contended->count++];
        *dir = (struct contended_dir){.id = id};
        if (!is_large(fs, id))
            dentries_visit_children(&fs->dentries, id, expire_if_valid, fs);
    }
    dir->until_ms = now_ms(fs) + CONTENDED_DIRS_QUIET_MS;
    return dir;
}

bool contended_dirs_block(struct fs *fs, uint64_t id, uint64_t seq)
{
    if (is_sent(fs, seq))
        return true;
    struct contended_dir *dir = add(fs, id);
    if (!dir)
        return false;
    dir->blocked_seq = MAX(dir->blocked_seq, seq);
    kernel_notify_attrs(fs->conn, ino_of_id(id));
    return true;
}

bool contended_dirs_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to, bool may_be_stale)
{
    if (!may_be_stale && !contended_dirs_has(fs, to->dir))
        return true;
    add(fs, from_dir); /* so that its next dentries arrive without a timeout */
    return contended_dirs_expire_name(fs, to->dir, fs_dentry_name(to)) &&
           (!may_be_stale || contended_dirs_block(fs, to->dir, fs->notifier->queued_entries));
}

/* --- simultaneous changes --- */

static struct changed_dir *changed_at(struct fs *fs, uint64_t id)
{
    return &fs->contended_dirs->changed[(id * 0x9e3779b97f4a7c15ull >> 32) % CONTENDED_DIRS_MAX];
}

void contended_dirs_on_change(const struct fs_call *call)
{
    struct fs *fs = call->fs;
    struct contended_dirs *contended = fs->contended_dirs;
    if (!fs_records_dentries(fs) || !fs->uses_epochs)
        return;
    if (now_ms(fs) >= contended->next_stack_check_ms) {
        contended->next_stack_check_ms = now_ms(fs) + CONTENDED_DIRS_QUIET_MS;
        contended->lacks_stacks =
            fs->barrier->doubts_thread_ids || proc_stack_classify(call->req->caller.pid) == PROC_STACK_UNREADABLE;
    }
    for (size_t i = 0; i < 2; i++) {
        uint64_t id = call->changed_dirs[i];
        struct changed_dir *changed = changed_at(fs, id);
        if (id)
            *changed = (struct changed_dir){id, now_ms(fs), changed->id == id ? changed->large_until_ms : 0};
    }
    if (!call->dentry.dir || !call->target.dir)
        return;
    /* A rename moves the timeout to the new name, whose recall may overtake the reply. */
    if (contended_dirs_may_be_valid(fs, &call->dentry))
        contended_dirs_on_cached(fs, call->target.dir, fs_dentry_name(&call->target));
    if (call->flags & RENAME_EXCHANGE && contended_dirs_may_be_valid(fs, &call->target))
        contended_dirs_on_cached(fs, call->dentry.dir, fs_dentry_name(&call->dentry));
}

void contended_dirs_on_recall(struct fs *fs, uint64_t id)
{
    struct changed_dir *changed = changed_at(fs, id);
    if (!fs->contended_dirs->lacks_stacks || changed->id != id || now_ms(fs) < changed->large_until_ms)
        return;
    bool is_contended = find(fs, id);
    uint64_t window_ms =
        is_contended || fs->meta_cache.locking_writes ? CONTENDED_DIRS_QUIET_MS : CONTENDED_DIRS_OVERLAP_MS;
    if (now_ms(fs) - changed->at_ms >= window_ms ||
        (!is_contended && fs->contended_dirs->count >= CONTENDED_DIRS_MAX / 2))
        return; /* the other half of the table is for directories that must be blocked */
    if (!is_contended && is_large(fs, id))
        changed->large_until_ms = now_ms(fs) + CONTENDED_DIRS_QUIET_MS;
    else
        add(fs, id);
}

/* --- listings --- */

bool contended_dirs_omits_attrs(struct fs *fs, uint64_t id)
{
    struct contended_dir *dir = find(fs, id);
    if (!dir || !dir->leased_listings)
        return dir;
    dir->leased_listings--;
    return false;
}

void contended_dirs_count_miss(struct fs *fs, uint64_t id)
{
    struct contended_dir *dir = find(fs, id);
    if (dir)
        dir->leased_listings += CONTENDED_DIRS_LISTINGS_PER_MISS;
}

struct end_call {
    struct kv_call call; /* must be first */
    struct fs *fs;
    uint64_t id, listing, cookie;
};

static void on_end_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct end_call *end = (struct end_call *)call;
    struct contended_dir *dir = reply->error || reply->count ? NULL : find(end->fs, end->id);
    if (dir && dir->listing == end->listing) {
        dir->end_cookie = end->cookie;
        dir->end_until_ms = now_ms(end->fs) + CONTENDED_DIRS_END_MS;
    }
    free(end);
}

void contended_dirs_prefetch_end(struct fs *fs, uint64_t id, uint64_t unique)
{
    struct contended_dir *dir = find(fs, id);
    if (!dir)
        return;
    dir->listing = unique;
    dir->end_until_ms = 0;
    /* The request would overtake buffered changes. */
    struct end_call *end = dir->last_cookie && fs_has_leases(fs) && !fs->buffers_writes ? malloc(sizeof *end) : NULL;
    if (!end)
        return;
    *end = (struct end_call){{.on_reply = on_end_reply}, fs, id, unique, dir->last_cookie};
    const struct kv_request request = {
        .op = KV_OP_READDIR, .options = KV_OPT_SHORT, .inode = kv_ref_id(id), .cookie = end->cookie};
    fs->calls.requests++;
    const struct kv_reply *reply = backend_submit(fs->backend, &request, &end->call);
    if (reply)
        on_end_reply(&end->call, reply);
}

void contended_dirs_on_end(struct fs *fs, uint64_t id, uint64_t cookie)
{
    struct contended_dir *dir = find(fs, id);
    if (dir)
        dir->last_cookie = cookie;
}

bool contended_dirs_is_end(struct fs *fs, uint64_t id, uint64_t cookie)
{
    const struct contended_dir *dir = find(fs, id);
    return dir && now_ms(fs) < dir->end_until_ms && cookie >= dir->end_cookie;
}

/* --- path walks --- */

void contended_dirs_begin_epoch(struct fs *fs, const char *cause)
{
    notifier_begin_epoch(fs->notifier, cause);
    for (unsigned i = 0; i < fs->contended_dirs->count; i++)
        fs->contended_dirs->dirs[i].blocked_seq = 0;
}

static bool may_resume(struct fs *fs, struct deferred_request *walk)
{
    if (!contended_dirs_is_blocked(fs, id_of_ino(walk->header.nodeid)) || deferred_requests_holds_dir_lock(walk))
        return true;
    uint64_t sent_seq = notifier_sent_seq(fs->notifier);
    if (walk->sent_seq != sent_seq)
        walk->timer.elapsed_ms = 0;
    walk->sent_seq = sent_seq;
    deadlock_timer_tick(&walk->timer, fs, CONTENDED_DIRS_POLL_MS);
    if (walk->timer.elapsed_ms < CONTENDED_DIRS_WAIT_MS)
        return false;
    contended_dirs_begin_epoch(fs, "a directory has stayed locked during a recall");
    return true;
}

static void on_due(struct fs *fs, struct deferred_request *walk)
{
    if (may_resume(fs, walk))
        deferred_requests_resume(fs, walk);
    else
        deferred_requests_add(walk, CONTENDED_DIRS_POLL_MS, on_due);
}

bool contended_dirs_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    if (req->opcode != FUSE_GETATTR || deferred_requests_has_passed(req, DEFERRED_CONTENDED_DIRS) ||
        !contended_dirs_is_blocked(fs_of(req), id_of_ino(message->nodeid)))
        return false;
    struct deferred_request walk = deferred_requests_copy(DEFERRED_CONTENDED_DIRS, req, message);
    deferred_requests_add(&walk, CONTENDED_DIRS_POLL_MS, on_due);
    return true;
}
