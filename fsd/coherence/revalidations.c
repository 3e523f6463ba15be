#include "fsd/coherence/revalidations.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/keeper/records.h"
#include "fsd/state/fs.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>
#include <sys/stat.h>

struct verify_call {
    struct kv_call call; /* must be first */
    struct fs *fs;
    int64_t sent_ms;
    struct fs_dentry dentry;
};

struct unverified_name {
    struct fs_dentry dentry;
    const struct verify_call *call; /* NULL unless a lookup is in flight */
    int64_t verified_ms;            /* the dentry is correct for calls that began before this time */
    uint64_t unhash_seq;            /* the notification that unhashes the dentry, or 0 */
};

static struct revalidations *state_of(const struct fs *fs) { return &fs->unleased_names->revalidations; }

void revalidations_clear(struct fs *fs)
{
    sent_replies_clear(&fs->sent_replies, SENT_REVALIDATION);
    buf_close(&state_of(fs)->unverified);
    dentries_close(&state_of(fs)->hidden);
    dentries_close(&state_of(fs)->due_dirs);
    *state_of(fs) = (struct revalidations){0};
}

void revalidations_forget(struct fs *fs, uint64_t id)
{
    dentries_forget(&state_of(fs)->hidden, id);
    dentries_forget(&state_of(fs)->due_dirs, id);
}

/* --- replies --- */

/* A record has the inode and not the name, which a rename may change before the reply is applied. */
static int add_reply(struct fs *fs, pid_t thread, uint64_t id)
{
    return sent_replies_add(&fs->sent_replies, (struct sent_reply){SENT_REVALIDATION, thread, .id = id});
}

static const struct sent_reply *next_reply(const struct fs *fs, uint64_t id, size_t *cursor)
{
    return sent_replies_next(&fs->sent_replies, SENT_REVALIDATION, id, cursor);
}

static bool has_hidden_reply(const struct fs *fs, uint64_t id)
{
    return dentries_visit_aliases(&state_of(fs)->hidden, id, NULL, NULL) > 0;
}

/* Returns false if the directory has too many records, the file has several names to verify, or memory runs out. */
static bool record_hidden(struct dentries *hidden, uint64_t dir, const struct kv_attr *attr)
{
    struct bytes key = bytes_make(&attr->id, sizeof attr->id);
    size_t limit = S_ISDIR(attr->mode) ? 2 * REVALIDATIONS_HIDDEN_MAX : REVALIDATIONS_HIDDEN_MAX;
    if (!S_ISDIR(attr->mode) && attr->nlink > 1)
        return false;
    if (!dentries_find(hidden, dir, key) && dentries_visit_children(hidden, dir, NULL, NULL) < limit)
        dentries_set(hidden, dir, key, attr->id);
    return dentries_find(hidden, dir, key) != 0;
}

double revalidations_on_lookup(const struct fs_call *call, const struct kv_attr *attr, double timeout_s)
{
    struct fs *fs = call->fs;
    struct revalidations *state = state_of(fs);
    pid_t thread = call->req->caller.pid;
    if (timeout_s <= 0 || !fs->lease.is_held || !call->dentry.dir ||
        !dentries_find(&fs->dentries, call->dentry.dir, fs_dentry_name(&call->dentry)))
        return timeout_s;
    bool is_hidden = !thread || fs->barrier->doubts_thread_ids;
    if (is_hidden ? !record_hidden(&state->hidden, call->dentry.dir, attr) : add_reply(fs, thread, attr->id) < 0)
        return 0;
    records_append(fs->journal, is_hidden ? RECORD_HIDDEN_REVALIDATION : RECORD_REVALIDATION, ino_of_id(attr->id),
                   is_hidden ? call->dentry.dir : (uint64_t)thread);
    return timeout_s;
}

bool revalidations_is_pending(struct fs *fs, uint64_t id)
{
    if (!id)
        return false;
    sent_replies_poll(&fs->sent_replies, SENT_REVALIDATION, id);
    return next_reply(fs, id, &(size_t){0}) || has_hidden_reply(fs, id);
}

bool revalidations_has_any(struct fs *fs)
{
    sent_replies_poll(&fs->sent_replies, SENT_REVALIDATION, SENT_REPLIES_ANY_ID);
    return next_reply(fs, SENT_REPLIES_ANY_ID, &(size_t){0}) || state_of(fs)->hidden.count;
}

struct alias_scan {
    struct fs *fs;
    uint64_t dir, id;
    pid_t thread;
    int64_t verified_ms;
    bool is_complete;
};

static void add_unverified(void *user, uint64_t dir, struct bytes name)
{
    struct alias_scan *scan = user;
    if ((scan->dir != REVALIDATIONS_ALL_DIRS && dir != scan->dir) || !revalidations_is_pending(scan->fs, scan->id))
        return;
    BUF_FOREACH(const struct unverified_name, old, &state_of(scan->fs)->unverified)
        if (!old->unhash_seq && old->dentry.dir == dir && old->dentry.id == scan->id &&
            bytes_equal(fs_dentry_name(&old->dentry), name))
            return;
    struct unverified_name new = {.dentry = {.dir = dir, .id = scan->id, .name_len = (uint8_t)name.len}};
    new.verified_ms = scan->verified_ms;
    memcpy(new.dentry.name, name.data, name.len);
    scan->is_complete &= buf_append(&state_of(scan->fs)->unverified, &new, sizeof new) == 0;
}

/* Returns where a due directory's record stores the verified_ms of its names, or NULL if the directory is not due. */
static uint64_t *find_due_ms(const struct fs *fs, uint64_t dir)
{
    return dentries_expiry_seq(&state_of(fs)->due_dirs, dir, bytes_of("."));
}

static void mark_due_if_hidden(void *user, uint64_t dir, struct bytes name)
{
    struct alias_scan *scan = user;
    if (find_due_ms(scan->fs, dir) || !has_hidden_reply(scan->fs, dentries_find(&scan->fs->dentries, dir, name)))
        return;
    dentries_set(&state_of(scan->fs)->due_dirs, dir, bytes_of("."), dir);
    uint64_t *due_ms = find_due_ms(scan->fs, dir);
    if (due_ms)
        *due_ms = (uint64_t)scan->verified_ms;
    else
        scan->is_complete = false;
}

static void mark_parents_due(void *user, uint64_t dir, struct bytes key)
{
    struct alias_scan *scan = user;
    uint64_t id = dentries_find(&state_of(scan->fs)->hidden, dir, key);
    dentries_visit_aliases(&scan->fs->dentries, id, mark_due_if_hidden, scan);
}

bool revalidations_on_leases_ended(struct fs *fs, uint64_t dir)
{
    struct revalidations *state = state_of(fs);
    const struct sent_reply *reply;
    struct alias_scan scan = {fs, dir, .is_complete = true};
    /* The lease has lasted until this recall, so earlier calls need not wait. They could otherwise wait indefinitely,
     * because a full lease table may recall the lease of each verification. */
    if (dir != REVALIDATIONS_ALL_DIRS && fs_has_leases(fs))
        scan.verified_ms = clock_now_ms();
    if (dir == REVALIDATIONS_ALL_DIRS)
        dentries_scan(&state->hidden, SIZE_MAX, mark_parents_due, &scan);
    else if (state->hidden.count)
        dentries_visit_children(&fs->dentries, dir, mark_due_if_hidden, &scan);
    for (size_t cursor = 0; (reply = next_reply(fs, SENT_REPLIES_ANY_ID, &cursor));) {
        scan.id = reply->id;
        dentries_visit_aliases(&fs->dentries, scan.id, add_unverified, &scan);
    }
    return scan.is_complete;
}

/* --- verification --- */

bool revalidations_has_unverified(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    struct buf *unverified = &state_of(fs)->unverified;
    struct unverified_name *names = (void *)unverified->data;
    for (size_t i = 0; i < unverified->len / sizeof *names;) {
        struct unverified_name *name = &names[i];
        CHECK(!name->unhash_seq || !name->call); /* a name that is being unhashed needs no further lookup */
        if (!fs_kernel_has_inode(fs, name->dentry.id) ||
            (name->unhash_seq && notifier_sent_seq(fs->notifier) >= name->unhash_seq))
            buf_array_remove(unverified, name, sizeof *name);
        else if (name->dentry.dir == dir && since_ms >= name->verified_ms)
            return true;
        else
            i++;
    }
    const uint64_t *due_ms = find_due_ms(fs, dir);
    return due_ms && since_ms >= (int64_t)*due_ms;
}

/* After a failed lookup or with a full notification queue, the waiting path walk starts another lookup. */
static void apply_result(struct fs *fs, struct unverified_name *name, const struct kv_reply *reply)
{
    int64_t sent_ms = name->call->sent_ms;
    bool is_transient = reply->error == -ETIMEDOUT || reply->error == -ENOMEM || reply->error == KV_BUSY;
    name->call = NULL;
    if (is_transient || (reply->error && reply->error != -ENOENT && !fs->lease.is_held))
        return;
    if (reply->error || reply->attr.id != name->dentry.id) {
        if (notifier_entry(fs->notifier, name->dentry.dir, fs_dentry_name(&name->dentry)))
            name->unhash_seq = fs->notifier->queued_entries;
    } else if (reply->attr.leased && cache_lease_has_session(&fs->lease, clock_now_ms())) {
        buf_array_remove(&state_of(fs)->unverified, name, sizeof *name);
    } else {
        name->verified_ms = sent_ms;
    }
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct verify_call *verify = (struct verify_call *)call;
    BUF_FOREACH(struct unverified_name, name, &state_of(verify->fs)->unverified)
        if (name->call == verify)
            apply_result(verify->fs, name, reply);
    free(verify);
}

static void start_lookup(struct fs *fs, struct unverified_name *name)
{
    struct verify_call *verify = malloc(sizeof *verify);
    if (!verify)
        return;
    *verify = (struct verify_call){{.on_reply = on_reply}, fs, clock_now_ms(), name->dentry};
    name->call = verify;
    const struct kv_request request = {.op = KV_OP_STAT,
                                       .options = fs->lease.is_held ? KV_OPT_LEASE : 0,
                                       .inode = kv_ref_name(verify->dentry.dir, fs_dentry_name(&verify->dentry))};
    fs->calls.requests++;
    const struct kv_reply *reply = backend_submit(fs->backend, &request, &verify->call);
    if (reply)
        on_reply(&verify->call, reply);
}

static void add_if_hidden(void *user, uint64_t dir, struct bytes name)
{
    struct alias_scan *scan = user;
    scan->id = dentries_find(&scan->fs->dentries, dir, name);
    if (has_hidden_reply(scan->fs, scan->id))
        add_unverified(scan, dir, name);
}

static void add_due_names(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    const uint64_t *due_ms = find_due_ms(fs, dir);
    if (!due_ms || since_ms < (int64_t)*due_ms)
        return;
    struct alias_scan scan = {fs, dir, .verified_ms = (int64_t)*due_ms, .is_complete = true};
    dentries_visit_children(&fs->dentries, dir, add_if_hidden, &scan);
    if (scan.is_complete)
        dentries_forget(&state_of(fs)->due_dirs, dir);
}

void revalidations_verify(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    add_due_names(fs, dir, since_ms);
    BUF_FOREACH(struct unverified_name, name, &state_of(fs)->unverified)
        if (name->dentry.dir == dir && since_ms >= name->verified_ms && !name->call && !name->unhash_seq)
            start_lookup(fs, name);
}

/* --- restarts --- */

static void save_hidden(void *user, uint64_t dir, struct bytes key)
{
    const struct fs *fs = user;
    uint64_t id = dentries_find(&state_of(fs)->hidden, dir, key);
    records_append(fs->journal, RECORD_HIDDEN_REVALIDATION, ino_of_id(id), dir);
}

void revalidations_save_hidden(struct fs *fs, uint64_t id)
{
    dentries_visit_aliases(&state_of(fs)->hidden, id, save_hidden, fs);
}

int revalidations_restore(struct fs *fs, const struct journal_record *record)
{
    struct revalidations *state = state_of(fs);
    uint64_t id = id_of_ino(record->ino);
    if (record->kind == RECORD_HIDDEN_REVALIDATION) {
        dentries_set(&state->hidden, record->value, bytes_make(&id, sizeof id), id);
        return state->hidden.incomplete ? -ENOMEM : 0;
    }
    return add_reply(fs, (pid_t)record->value, id);
}

static void inherit_timeout(void *user, uint64_t dir, struct bytes name)
{
    struct alias_scan *scan = user;
    (void)name;
    if (unleased_names_is_top_dir(scan->fs, dir))
        scan->is_complete &= late_timeouts_inherit(scan->fs, scan->thread, dir) == 0;
}

void revalidations_resume(struct fs *fs)
{
    const struct sent_reply *reply;
    struct alias_scan scan = {fs, .is_complete = true};
    sent_replies_poll(&fs->sent_replies, SENT_REVALIDATION, SENT_REPLIES_ANY_ID);
    for (size_t cursor = 0; (reply = next_reply(fs, SENT_REPLIES_ANY_ID, &cursor));) {
        scan.thread = reply->thread;
        dentries_visit_aliases(&fs->dentries, reply->id, inherit_timeout, &scan);
    }
    if (!scan.is_complete)
        unleased_names_abort(fs, "memory has run out");
}
