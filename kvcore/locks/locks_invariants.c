#include "kvcore/locks/locks_invariants.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/locks/locks_internal.h"

static bool is_same_interval(struct interval_query *query, struct interval *range) { return range == query->user; }

static bool is_indexed(const struct lock_family *family, struct lock *lock)
{
    const struct lock_spec *spec = &lock->spec;
    if (lock->range.start != spec->start || lock->range.last != spec->last)
        return false;

    struct interval_query query = {
        .start = spec->start, .last = spec->last, .accept = is_same_interval, .user = &lock->range};
    return interval_find(family->held[spec->shared], &query);
}

static bool overlaps_other_writer(const struct lock_family *family, const struct lock *lock)
{
    struct interval_query query = {
        .start = lock->spec.start, .last = lock->spec.last, .skipped_rank = lock->owner->rank};
    return interval_find(family->held[false], &query);
}

/* Returns whether `lock` starts after `previous`, with a gap if both have the same mode. */
static bool is_separate_from(const struct lock *lock, const struct lock *previous)
{
    if (lock->spec.start <= previous->spec.last)
        return false;
    return lock->spec.shared != previous->spec.shared || lock->spec.start - 1 > previous->spec.last;
}

static bool has_blocker(const struct lock_wait *wait)
{
    struct locks scratch = {0}; /* takes the count of steps, which tests assert */
    return lock_queue_find_blocker(&scratch, wait->file, &wait->spec) ||
           lock_queue_find_earlier(&scratch, wait->file, &wait->spec, wait->range.rank);
}

static size_t count_locks(struct lock_owner *owner)
{
    size_t count = 0;
    for (struct lock *lock = locks_first_from(owner, 0); lock; lock = locks_next_of_owner(lock))
        count++;
    return count;
}

/* Returns the number of locks of this owner and of those below it in their set's tree. */
static size_t count_by_owner(struct lock_owner *owner)
{
    if (!owner)
        return 0;
    return count_locks(owner) + count_by_owner(RB_LEFT(owner, of_set)) + count_by_owner(RB_RIGHT(owner, of_set));
}

/* Likewise, for the set's tree of processes. */
static size_t count_by_process(const struct lock_process *process)
{
    if (!process)
        return 0;
    return process->count + count_by_process(RB_LEFT(process, of_set)) + count_by_process(RB_RIGHT(process, of_set));
}

/* Checks an owner and its locks, and returns their number. */
static size_t check_owner(const struct lock_family *family, struct lock_owner *owner)
{
    size_t count = 0;
    for (struct lock *lock = locks_first_from(owner, 0), *previous = NULL; lock; lock = locks_next_of_owner(lock)) {
        /* Mutual exclusion: no lock overlaps an exclusive lock of another owner. */
        CHECK(!overlaps_other_writer(family, lock));

        /* Conflicts are found only through the interval trees, so a lock that is missing there excludes no owner. */
        CHECK(is_indexed(family, lock));

        /* An owner's locks are split and merged as in fcntl(2), because F_GETLK reports their ranges. */
        CHECK(!previous || is_separate_from(lock, previous));

        previous = lock;
        count++;
    }

    /* An owner exists only while it has a lock, because an owner of record locks keeps its session's turn. */
    CHECK(count > 0);

    /* A conversion of a flock lock inspects and releases only one lock. */
    CHECK(owner->family != FAMILY_FLOCK || count == 1);

    /* A session reaches its locks through its set. It could never release those of another set. */
    const struct lock_set *set = owner->set;
    CHECK(!set->locker || set->locker->set == set);

    /* The session's count decides whether a request can deadlock, and the processes decide whether it bypasses the
     * queue. Both are checked once for each set. */
    if (owner == RB_ROOT(&set->owners)) {
        size_t set_count = count_by_owner(owner);
        CHECK(!set->locker || set->locker->count == set_count);
        CHECK(count_by_process(RB_ROOT(&set->processes)) == set_count);
    }
    return count;
}

void locks_check_invariants(const struct locks *locks)
{
    size_t held = 0, waiting = 0;

    /* Every change has been finished. Otherwise the requests that it has woken would wait for an unrelated change. */
    CHECK(SLIST_EMPTY(&locks->changed));

    struct lock_file *file;
    LIST_FOREACH(file, &locks->files, list) {
        size_t earlier_total = held + waiting;
        const struct lock_wait *wait;

        for (const struct lock_family *family = file->families; family < file->families + FAMILIES; family++) {
            struct lock_owner *owner;
            TAILQ_FOREACH(owner, &family->owners, of_file)
                held += check_owner(family, owner);

            /* A request waits only for a conflicting lock or an earlier request. It is in a blocker's heap, because
             * only a change to that blocker wakes it. */
            CHECK(!family->woken);
            TAILQ_FOREACH(wait, &family->waits, of_file) {
                CHECK(wait->file == file && has_blocker(wait));
                CHECK(wait->parent_link && *wait->parent_link == wait);
                waiting++;
            }
        }

        /* A request waits for the turn only while the file has a record lock, whose release will serve it. */
        TAILQ_FOREACH(wait, &file->turn_waits, of_file) {
            CHECK(!TAILQ_EMPTY(&file->families[FAMILY_RECORD].owners));
            waiting++;
        }

        /* A turn ends with the session's last record lock, after which its set may be freed. An abort must not outlast
         * its turn, or the next session's turn would be invalid from the start. */
        CHECK(!file->turn || locks_find_record_owner(file->turn, file));
        CHECK(file->turn || !file->is_turn_aborted);

        /* A file without locks and requests is freed. locks_has would report it, which exempts it from eviction. */
        CHECK(held + waiting > earlier_total);
    }

    /* Queries and deadlock detection are skipped if these counts are 0, and LOCKS_MAX bounds the table's memory. */
    CHECK(locks->held == held && locks->waiting == waiting);
    CHECK(held <= LOCKS_MAX);
}
