#include "fsd/locks/lock_owners.h"

#include "fsd/host/proc_fd.h"
#include "fsd/host/proc_status.h"
#include "kvcore/base/check.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

enum { LISTED_AT_ONCE = 64 };

static struct holder_set *set_of(struct holders *holders, uint64_t id) { return &holders->sets[id % HOLDER_SETS]; }

int holders_init(struct holders *holders, void (*on_end)(void *user, const struct holder *holder), void *user)
{
    *holders = (struct holders){.on_end = on_end, .user = user};
    for (size_t i = 0; i < HOLDER_SETS; i++) {
        holders->sets[i].epoll = epoll_create1(EPOLL_CLOEXEC);
        if (holders->sets[i].epoll < 0) {
            int rc = -errno;
            while (i--)
                close(holders->sets[i].epoll);
            return rc;
        }
    }
    return 0;
}

static void drop(struct holders *holders, struct holder *holder)
{
    LIST_REMOVE(holder, of_set);
    holders->count--;
    free(holder);
}

void holders_close(struct holders *holders)
{
    for (size_t i = 0; i < HOLDER_SETS; i++) {
        struct holder_set *set = &holders->sets[i];
        close(set->epoll);
        while (!LIST_EMPTY(&set->holders))
            drop(holders, LIST_FIRST(&set->holders));
    }
}

struct holder *holders_find(struct holders *holders, uint64_t id, uint64_t owner)
{
    struct holder *holder = LIST_FIRST(&set_of(holders, id)->holders);
    while (holder && (holder->id != id || holder->owner != owner))
        holder = LIST_NEXT(holder, of_set);
    return holder;
}

int holders_refer(struct holders *holders, struct holder *holder, int fd)
{
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = holder};
    return epoll_ctl(set_of(holders, holder->id)->epoll, EPOLL_CTL_ADD, fd, &event) < 0 ? -errno : 0;
}

void holders_add(struct holders *holders, struct holder *holder)
{
    LIST_INSERT_HEAD(&set_of(holders, holder->id)->holders, holder, of_set);
    holders->count++;
}

/* Ends the holder's locks. True: it had some. */
static bool end_locks(struct holders *holders, struct holder *holder)
{
    bool had = holder->has[false] || holder->has[true];
    if (had)
        holders->on_end(holders->user, holder);
    holder->has[false] = holder->has[true] = false;
    return had;
}

bool holder_has_open(const struct holder *holder)
{
    return descriptors_lead_to(holder->process, holder->fd, holder->device, holder->id);
}

bool holders_includes(struct holders *holders, const struct holder *holder, uint32_t thread)
{
    struct status status;
    if (holder->process)
        return status_read((pid_t)thread, &status, NULL) < 0 || (uint32_t)status.process == holder->process;
    return descriptors_share(thread, set_of(holders, holder->id)->epoll, holder) != 0;
}

/* Marks the holders that epoll lists. If there are more than LISTED_AT_ONCE, the kernel lists them in turn; so when one
 * comes again, all have been seen. */
static void list(const struct holder_set *set, unsigned look)
{
    struct epoll_event events[LISTED_AT_ONCE];
    int count;
    bool again = false;
    do {
        count = epoll_wait(set->epoll, events, LISTED_AT_ONCE, 0);
        CHECK(count >= 0);
        for (int i = 0; i < count; i++) {
            struct holder *holder = events[i].data.ptr;
            again |= holder->seen == look;
            holder->seen = look;
        }
    } while (count == LISTED_AT_ONCE && !again);
}

static bool look_at(struct holders *holders, struct holder_set *set, bool processes)
{
    struct holder *holder, *next;
    bool ended = false;
    if (LIST_EMPTY(&set->holders))
        return false;
    list(set, ++holders->looks);
    for (holder = LIST_FIRST(&set->holders); holder; holder = next) {
        next = LIST_NEXT(holder, of_set);
        if (holder->process ? !processes || holder_has_open(holder) : holder->seen == holders->looks)
            continue;
        ended |= end_locks(holders, holder);
        drop(holders, holder);
    }
    return ended;
}

/* If the process had mapped the file before it locked, the event may come from munmap(2), which ends no locks: the
 * kernel reports the last reference. For a mapping made after the lock that does not matter: the close of its
 * descriptor has ended the locks already. */
void holders_closed(struct holders *holders, uint64_t id, uint32_t process)
{
    struct holder_set *set = set_of(holders, id);
    struct holder *holder, *next;
    set->due = LIST_EMPTY(&set->holders) ? 0 : 2;
    for (holder = LIST_FIRST(&set->holders); holder; holder = next) {
        next = LIST_NEXT(holder, of_set);
        if (holder->id != id || !holder->process || (process && process != holder->process))
            continue;
        bool gone = !holder_has_open(holder);
        if (gone || (process && !holder->maps))
            end_locks(holders, holder);
        if (gone)
            drop(holders, holder);
    }
}

bool holders_look_closed(struct holders *holders)
{
    bool again = false;
    for (struct holder_set *set = holders->sets; set < holders->sets + HOLDER_SETS; set++) {
        if (!set->due)
            continue;
        look_at(holders, set, false);
        set->due--;
        again |= set->due;
    }
    return again;
}

bool holders_look(struct holders *holders, uint64_t id, bool processes)
{
    return look_at(holders, set_of(holders, id), processes);
}

void holders_look_on(struct holders *holders, bool told_nothing)
{
    size_t from = holders->part * HOLDER_SETS / HOLDER_PARTS, to = from + HOLDER_SETS / HOLDER_PARTS;
    for (size_t i = 0; i < HOLDER_SETS; i++)
        if (told_nothing || (i >= from && i < to))
            look_at(holders, &holders->sets[i], i >= from && i < to);
    holders->part = (holders->part + 1) % HOLDER_PARTS;
}
