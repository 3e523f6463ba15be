#include "fsd/locks/lock_owners.h"

#include "fsd/host/proc_fd.h"
#include "fsd/host/proc_status.h"
#include "kvcore/base/check.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { EPOLL_BATCH = 64 };

static struct lock_owner_set *set_of(struct lock_owners *owners, uint64_t id)
{
    return &owners->sets[id % LOCK_OWNER_SETS];
}

int lock_owners_init(struct lock_owners *owners, void (*on_end)(void *user, const struct tracked_owner *owner),
                     void *user)
{
    *owners = (struct lock_owners){.on_end = on_end, .user = user};
    for (size_t i = 0; i < LOCK_OWNER_SETS; i++) {
        owners->sets[i].epoll = epoll_create1(EPOLL_CLOEXEC);
        if (owners->sets[i].epoll < 0) {
            int rc = -errno;
            while (i--)
                close(owners->sets[i].epoll);
            return rc;
        }
    }
    return 0;
}

static void drop(struct lock_owners *owners, struct tracked_owner *owner)
{
    LIST_REMOVE(owner, link);
    owners->count--;
    free(owner);
}

void lock_owners_close(struct lock_owners *owners)
{
    for (size_t i = 0; i < LOCK_OWNER_SETS; i++) {
        struct lock_owner_set *set = &owners->sets[i];
        close(set->epoll);
        while (!LIST_EMPTY(&set->owners))
            drop(owners, LIST_FIRST(&set->owners));
    }
}

struct tracked_owner *lock_owners_find(struct lock_owners *owners, uint64_t id, uint64_t number)
{
    struct tracked_owner *owner = LIST_FIRST(&set_of(owners, id)->owners);
    while (owner && (owner->id != id || owner->number != number))
        owner = LIST_NEXT(owner, link);
    return owner;
}

int lock_owners_track_fd(struct lock_owners *owners, struct tracked_owner *owner, int fd)
{
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = owner};
    return epoll_ctl(set_of(owners, owner->id)->epoll, EPOLL_CTL_ADD, fd, &event) < 0 ? -errno : 0;
}

void lock_owners_add(struct lock_owners *owners, struct tracked_owner *owner)
{
    LIST_INSERT_HEAD(&set_of(owners, owner->id)->owners, owner, link);
    owners->count++;
}

/* Ends the owner's locks. Returns whether it had any. */
static bool end_locks(struct lock_owners *owners, struct tracked_owner *owner)
{
    bool had = owner->has_locks[false] || owner->has_locks[true];
    if (had)
        owners->on_end(owners->user, owner);
    owner->has_locks[false] = owner->has_locks[true] = false;
    return had;
}

bool lock_owners_has_open(const struct tracked_owner *owner)
{
    return proc_fd_refers_to(owner->process, owner->fd, owner->device, owner->id);
}

bool lock_owners_includes(struct lock_owners *owners, const struct tracked_owner *owner, uint32_t thread)
{
    struct proc_status status;
    if (owner->process)
        return proc_status_read((pid_t)thread, &status, NULL) < 0 || (uint32_t)status.process == owner->process;
    return proc_fd_has_description(thread, set_of(owners, owner->id)->epoll, owner) != 0;
}

/* Marks the owners that epoll returns. If there are more than EPOLL_BATCH, the kernel returns them round-robin, so all
 * have been seen once one repeats. */
static void mark_open(const struct lock_owner_set *set, unsigned check)
{
    struct epoll_event events[EPOLL_BATCH];
    int count;
    bool again = false;
    do {
        count = epoll_wait(set->epoll, events, EPOLL_BATCH, 0);
        CHECK(count >= 0);
        for (int i = 0; i < count; i++) {
            struct tracked_owner *owner = events[i].data.ptr;
            again |= owner->seen == check;
            owner->seen = check;
        }
    } while (count == EPOLL_BATCH && !again);
}

static bool check_set(struct lock_owners *owners, struct lock_owner_set *set, bool processes)
{
    struct tracked_owner *owner, *next;
    bool ended = false;
    if (LIST_EMPTY(&set->owners))
        return false;
    mark_open(set, ++owners->checks);
    for (owner = LIST_FIRST(&set->owners); owner; owner = next) {
        next = LIST_NEXT(owner, link);
        if (owner->process ? !processes || lock_owners_has_open(owner) : owner->seen == owners->checks)
            continue;
        ended |= end_locks(owners, owner);
        drop(owners, owner);
    }
    return ended;
}

/* The kernel reports the drop of the last reference. If the process had mapped the file before it locked, the event may
 * therefore come from munmap(2), which releases no locks. A mapping created after the lock does not matter, because
 * closing its descriptor has already released the locks. */
void lock_owners_on_close(struct lock_owners *owners, uint64_t id, uint32_t process)
{
    struct lock_owner_set *set = set_of(owners, id);
    struct tracked_owner *owner, *next;
    set->checks_due = LIST_EMPTY(&set->owners) ? 0 : 2;
    for (owner = LIST_FIRST(&set->owners); owner; owner = next) {
        next = LIST_NEXT(owner, link);
        if (owner->id != id || !owner->process || (process && process != owner->process))
            continue;
        bool is_closed = !lock_owners_has_open(owner);
        if (is_closed || (process && !owner->is_mapped))
            end_locks(owners, owner);
        if (is_closed)
            drop(owners, owner);
    }
}

bool lock_owners_check_closed(struct lock_owners *owners)
{
    bool again = false;
    for (struct lock_owner_set *set = owners->sets; set < owners->sets + LOCK_OWNER_SETS; set++) {
        if (!set->checks_due)
            continue;
        check_set(owners, set, false);
        set->checks_due--;
        again |= set->checks_due;
    }
    return again;
}

bool lock_owners_check(struct lock_owners *owners, uint64_t id, bool processes)
{
    return check_set(owners, set_of(owners, id), processes);
}

void lock_owners_check_next(struct lock_owners *owners, bool has_unwatched_files)
{
    size_t from = owners->part * LOCK_OWNER_SETS / LOCK_OWNER_PARTS, to = from + LOCK_OWNER_SETS / LOCK_OWNER_PARTS;
    for (size_t i = 0; i < LOCK_OWNER_SETS; i++)
        if (has_unwatched_files || (i >= from && i < to))
            check_set(owners, &owners->sets[i], i >= from && i < to);
    owners->part = (owners->part + 1) % LOCK_OWNER_PARTS;
}
