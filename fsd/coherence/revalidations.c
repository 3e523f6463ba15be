#include "fsd/coherence/revalidations.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/host/inode_probe.h"
#include "fsd/host/proc_syscall.h"
#include "fsd/state/fs.h"
#include "kvcore/base/error.h"

#include <stdlib.h>
#include <sys/param.h>

enum { SPARE_REPLIES = 64 };

struct lookup_reply {
    pid_t thread;
    uint64_t id; /* not the name, which a rename may change before the reply is applied */
    int64_t sent_ms;
};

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

static struct bytes name_of(const struct fs_dentry *dentry) { return bytes_make(dentry->name, dentry->name_len); }

/* Returns NULL after the last name. */
static struct unverified_name *name_at(const struct fs *fs, size_t index)
{
    struct unverified_name *names = (void *)state_of(fs)->unverified.data;
    return index < state_of(fs)->unverified.len / sizeof *names ? &names[index] : NULL;
}

static void swap_remove(struct buf *array, void *item, size_t size)
{
    array->len -= size;
    memmove(item, array->data + array->len, size);
}

void revalidations_clear(struct fs *fs)
{
    buf_close(&state_of(fs)->replies);
    buf_close(&state_of(fs)->unverified);
    *state_of(fs) = (struct revalidations){0};
}

/* --- replies --- */

/* A thread that was preempted just before it would have slept also has the state S. */
static bool is_applied(const struct lookup_reply *reply)
{
    int state = inode_probe_thread_state(reply->thread);
    if (state != 'S')
        return state > 0 && strchr("TtXZ", state);
    enum proc_syscall_kind call = proc_syscall_classify(reply->thread);
    if (call == PROC_SYSCALL_UNKNOWN)
        return clock_now_ms() - reply->sent_ms >= REVALIDATIONS_HIDDEN_MS;
    return call != PROC_SYSCALL_RUNNING;
}

static void remove_applied(struct revalidations *state)
{
    struct lookup_reply *replies = (void *)state->replies.data;
    for (size_t i = state->replies.len / sizeof *replies; i--;)
        if (is_applied(&replies[i]))
            swap_remove(&state->replies, &replies[i], sizeof *replies);
    state->kept_replies = state->replies.len / sizeof *replies;
}

/* While the ring is full, the dentry gets no timeout, and the mount's cache serves its next lookup. */
static double record_hidden(struct revalidations *state, uint64_t id, double timeout_s)
{
    int64_t now_ms = clock_now_ms();
    if (now_ms < state->hidden[state->next_hidden].until_ms)
        return 0;
    state->hidden[state->next_hidden] = (struct hidden_reply){id, now_ms + REVALIDATIONS_HIDDEN_MS};
    state->next_hidden = (state->next_hidden + 1) % REVALIDATIONS_HIDDEN_MAX;
    return MIN(timeout_s, REVALIDATIONS_HIDDEN_MS / 1000.0);
}

double revalidations_on_lookup(const struct fs_call *call, uint64_t id, double timeout_s)
{
    struct fs *fs = call->fs;
    struct revalidations *state = state_of(fs);
    struct lookup_reply reply = {call->req->caller.pid, id, clock_now_ms()}, *replies = (void *)state->replies.data;
    for (size_t i = state->replies.len / sizeof reply; i--;)
        if (replies[i].thread == reply.thread)
            swap_remove(&state->replies, &replies[i], sizeof reply);
    if (timeout_s <= 0 || !fs->lease.is_held || !call->dentry.dir ||
        !dentries_find(&fs->dentries, call->dentry.dir, name_of(&call->dentry)))
        return timeout_s;
    if (!reply.thread || fs->barrier->doubts_thread_ids)
        return record_hidden(state, id, timeout_s);
    if (state->replies.len / sizeof reply >= 2 * state->kept_replies + SPARE_REPLIES)
        remove_applied(state);
    return buf_append(&state->replies, &reply, sizeof reply) == 0 ? timeout_s : 0;
}

bool revalidations_is_pending(const struct fs *fs, uint64_t id)
{
    const struct revalidations *state = state_of(fs);
    const struct lookup_reply *replies = (const void *)state->replies.data;
    for (size_t i = 0; i < REVALIDATIONS_HIDDEN_MAX && state->hidden[i].id; i++)
        if (state->hidden[i].id == id && clock_now_ms() < state->hidden[i].until_ms)
            return true;
    for (size_t i = 0; i < state->replies.len / sizeof *replies; i++)
        if (replies[i].id == id && !is_applied(&replies[i]))
            return true;
    return false;
}

struct alias_scan {
    struct fs *fs;
    uint64_t dir;
    struct lookup_reply reply;
    bool is_complete;
};

static void add_unverified(void *user, uint64_t dir, struct bytes name)
{
    struct alias_scan *scan = user;
    const struct unverified_name *old;
    if ((scan->dir != REVALIDATIONS_ALL_DIRS && dir != scan->dir) || (scan->reply.thread && is_applied(&scan->reply)))
        return;
    for (size_t i = 0; (old = name_at(scan->fs, i)); i++)
        if (!old->unhash_seq && old->dentry.dir == dir && old->dentry.id == scan->reply.id &&
            bytes_equal(name_of(&old->dentry), name))
            return;
    struct unverified_name new = {.dentry = {.dir = dir, .id = scan->reply.id, .name_len = (uint8_t)name.len}};
    /* The lease has lasted until this recall, so earlier calls need not wait. They could otherwise wait indefinitely,
     * because a full lease table may recall the lease of each verification. */
    if (scan->dir != REVALIDATIONS_ALL_DIRS && fs_has_leases(scan->fs))
        new.verified_ms = clock_now_ms();
    memcpy(new.dentry.name, name.data, name.len);
    scan->is_complete &= buf_append(&state_of(scan->fs)->unverified, &new, sizeof new) == 0;
}

bool revalidations_on_leases_ended(struct fs *fs, uint64_t dir)
{
    const struct revalidations *state = state_of(fs);
    const struct lookup_reply *replies = (const void *)state->replies.data;
    struct alias_scan scan = {fs, dir, .is_complete = true};
    int64_t now_ms = clock_now_ms();
    for (size_t i = 0; i < REVALIDATIONS_HIDDEN_MAX && state->hidden[i].id; i++) {
        scan.reply.id = state->hidden[i].id;
        if (now_ms < state->hidden[i].until_ms)
            dentries_visit_aliases(&fs->dentries, scan.reply.id, add_unverified, &scan);
    }
    for (size_t i = 0; i < state->replies.len / sizeof *replies; i++) {
        scan.reply = replies[i];
        dentries_visit_aliases(&fs->dentries, scan.reply.id, add_unverified, &scan);
    }
    return scan.is_complete;
}

/* --- verification --- */

bool revalidations_has_unverified(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    struct unverified_name *name;
    for (size_t i = 0; (name = name_at(fs, i));) {
        if (!fs_kernel_has_inode(fs, name->dentry.id) ||
            (name->unhash_seq && notifier_sent_seq(fs->notifier) >= name->unhash_seq))
            swap_remove(&state_of(fs)->unverified, name, sizeof *name);
        else if (name->dentry.dir == dir && since_ms >= name->verified_ms)
            return true;
        else
            i++;
    }
    return false;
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
        if (notifier_entry(fs->notifier, name->dentry.dir, name_of(&name->dentry)))
            name->unhash_seq = fs->notifier->queued_entries;
    } else if (reply->attr.leased && cache_lease_has_session(&fs->lease, clock_now_ms())) {
        swap_remove(&state_of(fs)->unverified, name, sizeof *name);
    } else {
        name->verified_ms = sent_ms;
    }
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct verify_call *verify = (struct verify_call *)call;
    struct unverified_name *name;
    for (size_t i = 0; (name = name_at(verify->fs, i)); i++)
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
                                       .inode = kv_ref_name(verify->dentry.dir, name_of(&verify->dentry))};
    fs->calls.requests++;
    const struct kv_reply *reply = backend_submit(fs->backend, &request, &verify->call);
    if (reply)
        on_reply(&verify->call, reply);
}

void revalidations_verify(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    struct unverified_name *name;
    for (size_t i = 0; (name = name_at(fs, i)); i++)
        if (name->dentry.dir == dir && since_ms >= name->verified_ms && !name->call && !name->unhash_seq)
            start_lookup(fs, name);
}
