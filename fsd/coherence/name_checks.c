#include "fsd/coherence/name_checks.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/state/fs.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/error.h"

#include <stdlib.h>
#include <sys/param.h>

enum { RETRY_MS = 50 }; /* after an undecided check */

#define UNOBSERVED UINT64_MAX

struct name_check {
    LIST_ENTRY(name_check) link;
    struct fs *fs; /* NULL once the check is cancelled; the last reply then frees it */
    uint64_t dir;
    int64_t start_ms;
    uint64_t sent_seq; /* the notifier's progress at that time */
    struct buf names;  /* NUL-terminated */
    size_t next;       /* the offset of the next name to look up */
    unsigned in_flight;
    enum name_check_result result;
};

struct name_lookup {
    struct kv_call call; /* must be first */
    struct name_check *check;
    struct bytes name;
};

static struct name_checks *state_of(const struct fs *fs) { return &fs->unleased_names->checks; }

static struct name_check *find_check(const struct fs *fs, uint64_t dir)
{
    struct name_check *check = LIST_FIRST(&state_of(fs)->checks);
    while (check && check->dir != dir)
        check = LIST_NEXT(check, link);
    return check;
}

static void free_if_unused(struct name_check *check)
{
    if (check->fs || check->in_flight)
        return;
    buf_close(&check->names);
    free(check);
}

void name_checks_cancel(struct fs *fs, uint64_t dir)
{
    struct name_check *check = find_check(fs, dir);
    if (!check)
        return;
    LIST_REMOVE(check, link);
    check->fs = NULL;
    free_if_unused(check);
}

/* A negative dentry that is not retained has timed out before a check starts (unleased_names.c). But a removed name is
 * still valid while its thread is stalled, which goes unnoticed if that thread is hidden or used an earlier daemon. */
static bool may_be_valid(struct fs *fs, uint64_t dir, struct bytes name)
{
    const uint64_t *seq = dentries_expiry_seq(&fs->dentries, dir, name);
    return seq && *seq > notifier_sent_seq(fs->notifier) &&
           (dentries_find(&fs->dentries, dir, name) || dentries_is_retained(&fs->dentries, dir, name) ||
            dentries_is_replaced(&fs->dentries, dir, name));
}

/* --- replies that change records --- */

/* A recall that is still being applied counts too, because the leases may end before that. */
static bool may_have_stale_names(const struct fs *fs, uint64_t dir)
{
    return fs->uses_epochs && fs_records_dentries(fs) &&
           (fs->notifier->unsent_entries || lookup_counts_has_flag(&fs->inodes, dir, LOOKUP_UNLEASED_NAMES));
}

/* Also removes the directories whose names have expired since they were added. */
static bool is_uncheckable(struct fs *fs, uint64_t dir)
{
    BUF_FILTER(uint64_t, id, &state_of(fs)->uncheckable, may_have_stale_names(fs, *id));
    BUF_FOREACH(const uint64_t, id, &state_of(fs)->uncheckable)
        if (*id == dir)
            return true;
    return state_of(fs)->is_incomplete;
}

void name_checks_cancel_all(struct fs *fs)
{
    while (!LIST_EMPTY(&state_of(fs)->checks))
        name_checks_cancel(fs, LIST_FIRST(&state_of(fs)->checks)->dir);
    (void)is_uncheckable(fs, 0); /* before new marks make the old ids count again */
}

void name_checks_close(struct fs *fs)
{
    buf_close(&state_of(fs)->uncheckable);
    name_checks_cancel_all(fs);
}

/* `id` is the directory for sent_replies.h, or UNOBSERVED. That is for a lookup or listing, which changes a record only
 * after another client's change. A stalled lister may then restore the old dentry (dentries.h). */
static void record_change(struct kernel_request *req, uint64_t dir, uint64_t id)
{
    struct fs *fs = fs_of(req);
    name_checks_cancel(fs, dir);
    if (is_uncheckable(fs, dir) || !dir || !fs->uses_epochs)
        return;
    pid_t thread = req->caller.pid;
    bool may_be_stale = may_have_stale_names(fs, dir);
    const struct sent_reply change = {SENT_NAME_CHANGE, thread, id, .is_optional = !may_be_stale};
    bool is_observed = id != UNOBSERVED && thread && !fs->barrier->doubts_thread_ids &&
                       (!may_be_stale || sent_replies_can_observe(&fs->sent_replies, thread));
    if (is_observed && sent_replies_add(&fs->sent_replies, change) == 0)
        return;
    if (may_be_stale)
        state_of(fs)->is_incomplete |= buf_append(&state_of(fs)->uncheckable, &dir, sizeof dir) < 0;
}

void name_checks_on_change(struct kernel_request *req, uint64_t dir) { record_change(req, dir, dir); }

void name_checks_on_lookup(struct kernel_request *req, uint64_t dir, struct bytes name, uint64_t id)
{
    struct fs *fs = fs_of(req);
    if (may_have_stale_names(fs, dir) && may_be_valid(fs, dir, name) && dentries_find(&fs->dentries, dir, name) != id)
        record_change(req, dir, UNOBSERVED);
}

/* A rename also ends with the reply to a stat, which may be an error. */
void name_checks_on_reply(const struct fs_call *call, const struct kv_reply *reply)
{
    struct kernel_request *req = call->req;
    const struct fs_dentry *from = &call->dentry, *to = &call->target;
    if (!req || !fs_records_dentries(call->fs))
        return;
    if (req->opcode == FUSE_READDIRPLUS) {
        for (size_t i = 0; !reply->error && call->flags && i < reply->count; i++)
            name_checks_on_lookup(req, call->id, reply->entries[i].name, reply->entries[i].attr.id);
    } else if (req->opcode == FUSE_LOOKUP) {
        if (!reply->error || reply->error == -ENOENT)
            name_checks_on_lookup(req, from->dir, fs_dentry_name(from), reply->error ? 0 : reply->attr.id);
    } else if (req->opcode == FUSE_RENAME && from->dir != to->dir) {
        record_change(req, from->dir, SENT_REPLIES_ANY_ID);
        record_change(req, to->dir, SENT_REPLIES_ANY_ID);
    } else if ((from->dir || to->dir) && (!reply->error || req->opcode == FUSE_RENAME)) {
        name_checks_on_change(req, from->dir ? from->dir : to->dir);
    }
}

/* Returns whether a reply that the kernel has not got or applied yet may change a dentry in the directory. */
static bool has_unapplied_change(struct fs *fs, uint64_t dir)
{
    for (const struct kernel_request *req = LIST_FIRST(&fs->conn->pending); req; req = LIST_NEXT(req, link))
        if (req->ino == ino_of_id(dir) && req->opcode != FUSE_GETATTR && req->opcode != FUSE_STATX)
            return true;
    sent_replies_poll(&fs->sent_replies, SENT_NAME_CHANGE, dir);
    return sent_replies_next(&fs->sent_replies, SENT_NAME_CHANGE, dir, &(size_t){0});
}

/* --- lookups --- */

/* The lookup after an expiry would also update what the kernel uses without a getattr: the owner, the group, set-id
 * bits and the dentry's timeout. It would also wait for a stalled thread that has yet to create the inode. */
static enum name_check_result compare_inode(struct fs *fs, const struct kv_attr *attr)
{
    const struct inode_state *state = attr_barrier_state(fs->barrier, attr->id);
    struct kernel_owner owner = lookup_counts_owner(&fs->inodes, attr->id);
    bool is_current = state->version == attr->version && !(inode_state_stale(state) & INODE_PERMS);
    bool is_setid = !S_ISDIR(attr->mode) && attr->mode & (S_ISUID | S_ISGID);
    if (!is_current && (is_setid || owner.uid != attr->uid || owner.gid != attr->gid))
        return NAME_CHECK_STALE;
    if (kernel_notify_attrs(fs->conn, ino_of_id(attr->id)) < 0)
        return NAME_CHECK_UNDECIDED;
    return attr->leased && (is_current || !attr->expires_ns) ? NAME_CHECK_LEASED : NAME_CHECK_CORRECT;
}

static enum name_check_result compare_name(const struct name_lookup *lookup, const struct kv_reply *reply)
{
    struct fs *fs = lookup->check->fs;
    uint64_t id = dentries_find(&fs->dentries, lookup->check->dir, lookup->name);
    if (!may_be_valid(fs, lookup->check->dir, lookup->name))
        return NAME_CHECK_LEASED;
    if (reply->error == -ETIMEDOUT || reply->error == -ENOMEM || reply->error == KV_BUSY)
        return NAME_CHECK_UNDECIDED;
    if (reply->error == -ENOENT && !id)
        return reply->leased ? NAME_CHECK_LEASED : NAME_CHECK_CORRECT;
    return reply->error || reply->attr.id != id ? NAME_CHECK_STALE : compare_inode(fs, &reply->attr);
}

static void end_lookup(struct name_lookup *lookup, const struct kv_reply *reply)
{
    struct name_check *check = lookup->check;
    enum name_check_result result = check->fs ? compare_name(lookup, reply) : NAME_CHECK_UNDECIDED;
    check->result = MAX(check->result, result);
    check->in_flight--;
    free(lookup);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply);

static void start_lookups(struct name_check *check)
{
    while (check->fs && check->result < NAME_CHECK_UNDECIDED && check->next < check->names.len &&
           check->in_flight < NAME_CHECKS_LOOKUPS_MAX) {
        struct name_lookup *lookup = malloc(sizeof *lookup);
        if (!lookup) {
            check->result = NAME_CHECK_UNDECIDED;
            return;
        }
        *lookup = (struct name_lookup){{.on_reply = on_reply}, check, bytes_of(check->names.data + check->next)};
        check->next += lookup->name.len + 1;
        check->in_flight++;
        const struct kv_request request = {
            .op = KV_OP_STAT, .options = KV_OPT_LEASE, .inode = kv_ref_name(check->dir, lookup->name)};
        check->fs->calls.requests++;
        const struct kv_reply *reply = backend_submit(check->fs->backend, &request, &lookup->call);
        if (reply)
            end_lookup(lookup, reply);
    }
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct name_lookup *lookup = (struct name_lookup *)call;
    struct name_check *check = lookup->check;
    end_lookup(lookup, reply);
    start_lookups(check);
    free_if_unused(check);
}

static void add_name(void *user, uint64_t dir, struct bytes name)
{
    struct name_check *check = user;
    if (may_be_valid(check->fs, dir, name) &&
        (buf_append(&check->names, name.data, name.len) < 0 || buf_append(&check->names, "", 1) < 0))
        check->result = NAME_CHECK_UNDECIDED;
}

/* Returns NULL if memory runs out. */
static struct name_check *start_check(struct fs *fs, uint64_t dir)
{
    struct name_check *check = malloc(sizeof *check);
    if (!check)
        return NULL;
    *check = (struct name_check){
        .fs = fs, .dir = dir, .start_ms = clock_now_ms(), .sent_seq = notifier_sent_seq(fs->notifier)};
    LIST_INSERT_HEAD(&state_of(fs)->checks, check, link);
    dentries_visit_children(&fs->dentries, dir, add_name, check);
    start_lookups(check);
    return check;
}

/* The notifier's progress may have expired the stale dentry. */
static bool is_outdated(const struct name_check *check, int64_t since_ms)
{
    if (check->result == NAME_CHECK_STALE)
        return check->sent_seq != notifier_sent_seq(check->fs->notifier);
    if (check->result == NAME_CHECK_UNDECIDED)
        return clock_now_ms() - check->start_ms >= RETRY_MS;
    return check->result == NAME_CHECK_CORRECT && since_ms >= check->start_ms;
}

enum name_check_result name_checks_poll(struct fs *fs, uint64_t dir, int64_t since_ms)
{
    struct name_check *check = find_check(fs, dir);
    if (is_uncheckable(fs, dir))
        return NAME_CHECK_STALE;
    if (!fs_has_leases(fs) || (!check && has_unapplied_change(fs, dir)))
        return NAME_CHECK_UNDECIDED;
    if (!check || (!check->in_flight && is_outdated(check, since_ms))) {
        name_checks_cancel(fs, dir);
        check = start_check(fs, dir);
    }
    return !check ? NAME_CHECK_UNDECIDED : check->in_flight ? NAME_CHECK_PENDING : check->result;
}
