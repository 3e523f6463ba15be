/* Omits one rule of a restart at a time, as mount_bugs.c does for the caches. */
#include "fsd/inherited.h"
#include "fsd/keeper/records.h"
#include "fsd/keeper/slots.h"
#include "fsd/leases/recalls.h"
#include "fsd/locks/held_locks.h"
#include "kvcore/client/pending.h"
#include "kvcore/store/exec/exec.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"

WRAP(inherited_check);
WRAP(journal_append);
WRAP(journal_expire);
WRAP(held_locks_reclaim);
WRAP(pending_set_first_round);
WRAP(slots_fail_blocking);
WRAP(recalls_await_expiry);
WRAP(exec_query_cached_holds);

int __wrap_inherited_check(const struct keeper_message *message, const struct options *options,
                           const char *pid_namespace, struct errmsg *errmsg)
{
    return run_has_bug(BUG_OTHER_NAMESPACE) ? 0 : __real_inherited_check(message, options, pid_namespace, errmsg);
}

static bool is_omitted(unsigned kind)
{
    return (kind == RECORD_NAME && run_has_bug(BUG_UNRECORDED_NAMES)) ||
           (kind == RECORD_UNLOCK_SENT && run_has_bug(BUG_UNRECORDED_UNLOCKS)) ||
           (kind == RECORD_FILE_ERRORS && run_has_bug(BUG_UNRECORDED_BUFFERS));
}

void __wrap_journal_append(struct journal *journal, struct journal_record record, struct bytes payload)
{
    if (!is_omitted(record.kind))
        __real_journal_append(journal, record, payload);
}

void __wrap_journal_expire(const struct journal *journal, struct kernel_conn *conn, bool (*should_stop)(void *user),
                           void *user)
{
    if (!run_has_bug(BUG_NO_EXPIRY))
        __real_journal_expire(journal, conn, should_stop, user);
}

/* The server restarts only while the mount has no daemon. So every reclaim follows a successor's first `hello`, and the
 * bug would leave the table empty until then. */
void __wrap_held_locks_reclaim(const struct held_locks *held,
                               void (*send_request)(void *user, const struct kv_request *lock), void *user)
{
    if (!run_has_bug(BUG_EARLY_HELLO) || !fiber_self()->host->on_daemon_end)
        __real_held_locks_reclaim(held, send_request, user);
}

void __wrap_pending_set_first_round(struct pending_table *table, uint32_t round)
{
    __real_pending_set_first_round(table, run_has_bug(BUG_SAME_ROUND) ? 0 : round);
}

unsigned __wrap_slots_fail_blocking(struct journal *journal, struct kernel_conn *conn)
{
    return run_has_bug(BUG_BLOCKED_EXIT) ? 0 : __real_slots_fail_blocking(journal, conn);
}

void __wrap_recalls_await_expiry(struct recalls *recalls)
{
    if (!run_has_bug(BUG_LATE_INODE))
        __real_recalls_await_expiry(recalls);
}

void __wrap_exec_query_cached_holds(struct exec *exec, const struct resumable_session *resumable)
{
    if (!run_has_bug(BUG_LOST_HOLD))
        __real_exec_query_cached_holds(exec, resumable);
}
