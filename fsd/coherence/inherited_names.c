#include "fsd/coherence/inherited_names.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/timed_names.h"
#include "fsd/host/proc.h"
#include "fsd/keeper/records.h"
#include "kvcore/base/buf_array.h"

#include <sys/param.h>

/* --- the names --- */

static void add_name(struct inherited_names *names, uint64_t dir, struct bytes name)
{
    if (buf_reserve(&names->unqueued, sizeof dir + name.len + 1) < 0) {
        names->is_incomplete = true;
        return;
    }
    (void)buf_append(&names->unqueued, &dir, sizeof dir);
    (void)buf_append(&names->unqueued, name.data, name.len);
    (void)buf_append(&names->unqueued, "", 1);
}

/* The table of dentries.h would not do, because it keeps fewer missing names than those releases. */
static int read_record(void *user, const struct journal_record *record, bool is_old)
{
    struct fs *fs = user;
    struct inherited_names *names = fs->inherited_names;
    (void)is_old; /* an obsolete record costs only a needless expiry */
    if (record->kind == RECORD_NAME || record->kind == RECORD_RETAINED_NAME)
        add_name(names, id_of_ino(record->ino), records_payload(record));
    else if (record->kind == RECORD_NEGATIVES_END)
        names->start_ms = MAX(names->start_ms, (int64_t)record->value);
    else if (record->kind == RECORD_HIDDEN_REVALIDATION)
        names->start_ms = MAX(names->start_ms, clock_now_ms() + INHERITED_NAMES_HIDDEN_MS);
    return 0;
}

void inherited_names_on_rename(struct fs *fs, const struct fs_dentry *to)
{
    if (fs->inherited_names->is_pending)
        add_name(fs->inherited_names, to->dir, fs_dentry_name(to));
}

/* --- the expiry --- */

static void queue_expiries(struct inherited_names *names, struct notifier *notifier)
{
    while (names->next < names->unqueued.len && notifier->unsent_entries < INHERITED_NAMES_QUEUED_MAX) {
        uint64_t dir;
        memcpy(&dir, names->unqueued.data + names->next, sizeof dir);
        struct bytes name = bytes_of(names->unqueued.data + names->next + sizeof dir);
        if (!notifier_expire_entry(notifier, dir, name))
            return;
        names->next += sizeof dir + name.len + 1;
        names->last_seq = notifier->queued_entries;
    }
}

static void record_progress(struct inherited_names *names, uint64_t sent_seq)
{
    names->sent_seq = sent_seq;
    names->progress_ms = clock_now_ms();
    names->stuck = (struct deadlock_timer){0};
}

/* Returns why only an epoch can invalidate the names, or NULL. */
static const char *find_epoch_cause(const struct inherited_names *names)
{
    if (names->is_incomplete)
        return "the previous daemon had too many to record";
    if (names->stuck.elapsed_ms >= INHERITED_NAMES_DEADLOCK_MS)
        return "a call that kvfs cannot restart has kept a directory locked during the upgrade";
    if (clock_now_ms() - names->progress_ms >= INHERITED_NAMES_OUTAGE_MS)
        return "a call has blocked the upgrade for a minute";
    return NULL;
}

/* A thread may sleep on a locked page before it applies its reply (fuse_change_attributes), which timed_names.h takes
 * for evidence. Such a page belongs to a READ or WRITE that arrived before timed_names_has_stale turned false. */
static bool may_start(struct fs *fs)
{
    struct inherited_names *names = fs->inherited_names;
    const struct kernel_request *req;
    if (find_epoch_cause(names))
        return true;
    if (!names->first_new_unique || timed_names_has_stale(fs)) {
        names->first_new_unique = 1;
        LIST_FOREACH(req, &fs->conn->pending, link)
            names->first_new_unique = MAX(names->first_new_unique, req->unique + 1);
    }
    LIST_FOREACH(req, &fs->conn->pending, link) {
        bool locks_page = req->opcode == FUSE_READ || req->opcode == FUSE_WRITE;
        if (locks_page && req->unique < names->first_new_unique)
            names->start_ms = MAX(names->start_ms, clock_now_ms() + TIMED_NAMES_MS);
    }
    return clock_now_ms() >= names->start_ms && !timed_names_has_stale(fs);
}

static void finish(struct fs *fs)
{
    fs->journal->header->flags &= ~(uint32_t)JOURNAL_HAS_LONG_NAMES;
    inherited_names_close(fs);
}

static void on_timer(uv_timer_t *timer)
{
    struct fs *fs = timer->data;
    struct inherited_names *names = fs->inherited_names;
    if (!fs->client) /* the mount is stopping */
        return;
    if (!names->next && !may_start(fs))
        return;
    uint64_t sent_seq = notifier_sent_seq(fs->notifier);
    if (sent_seq != names->sent_seq)
        record_progress(names, sent_seq);
    else
        deadlock_timer_tick(&names->stuck, fs, INHERITED_NAMES_POLL_MS);

    const char *cause = find_epoch_cause(names);
    if (cause) {
        notifier_begin_epoch(fs->notifier, cause);
        finish(fs);
    } else if (names->next < names->unqueued.len) {
        queue_expiries(names, fs->notifier);
    } else if (sent_seq >= names->last_seq) {
        finish(fs);
    }
}

void inherited_names_start(struct fs *fs, uv_loop_t *loop)
{
    struct inherited_names *names = fs->inherited_names;
    struct journal_header *header = fs->journal->header;
    if (!fs_records_dentries(fs))
        return;
    if (!(header->flags & JOURNAL_HAS_LONG_NAMES) || header->flags & JOURNAL_EPOCHS_ENDED)
        return;
    names->is_pending = true;
    names->is_incomplete = header->flags & JOURNAL_NAMES_MISSING;
    if (journal_scan(fs->journal, read_record, fs) < 0)
        names->is_incomplete = true;
    header->flags |= JOURNAL_HAS_TIMED_NAMES; /* makes timed_names.h wait for the threads of the old replies */
    record_progress(names, 0);
    uv_timer_init(loop, &names->timer);
    names->timer.data = fs;
    uv_timer_start(&names->timer, on_timer, INHERITED_NAMES_POLL_MS, INHERITED_NAMES_POLL_MS);
}

void inherited_names_close(struct fs *fs)
{
    struct inherited_names *names = fs->inherited_names;
    if (!names->is_pending)
        return;
    names->is_pending = false;
    buf_close(&names->unqueued);
    buf_close(&names->restarted);
    uv_close((uv_handle_t *)&names->timer, NULL);
}

/* --- calls in flight --- */

/* Returns false if the thread's call has been restarted already. A second ESTALE would reach the program. */
static bool record_restart(struct inherited_names *names, pid_t thread)
{
    BUF_FOREACH(const pid_t, restarted, &names->restarted)
        if (*restarted == thread)
            return false;
    return buf_append(&names->restarted, &thread, sizeof thread) == 0;
}

enum inherited_names_action inherited_names_admit(struct fs *fs, pid_t thread)
{
    struct inherited_names *names = fs->inherited_names;
    if (!names->is_pending)
        return INHERITED_NAMES_CONTINUE;
    if (names->stuck.elapsed_ms < INHERITED_NAMES_STUCK_MS || fs_is_worker(fs, thread))
        return INHERITED_NAMES_WAIT;
    if (fs->barrier->doubts_thread_ids) /* /proc may show another thread under this id */
        return INHERITED_NAMES_WAIT;
    enum proc_syscall_kind call = proc_syscall_classify(thread);
    if (call == PROC_SYSCALL_GETDENTS)
        return INHERITED_NAMES_CONTINUE;
    if (call == PROC_SYSCALL_NAME_CHANGE && record_restart(names, thread))
        return INHERITED_NAMES_RESTART;
    return INHERITED_NAMES_WAIT;
}
