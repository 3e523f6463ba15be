#include "fsd/host/listers.h"

#include "fsd/host/inode_probe.h"
#include "fsd/host/proc_stat.h"
#include "fsd/host/proc_syscall.h"

enum { SPARE_LISTERS = 64, ALL_DIRS = 0 };

struct lister {
    int thread;
    uint32_t generation;
    bool has_reply;
    uint64_t dir;
    uint64_t goal_ticks; /* see proc_stat_is_stalled */
};

static size_t count_of(const struct listers *listers) { return listers->threads.len / sizeof(struct lister); }

static struct lister *lister_at(const struct listers *listers, size_t index)
{
    return (struct lister *)(void *)listers->threads.data + index;
}

static void remove_at(struct listers *listers, size_t index)
{
    listers->threads.len -= sizeof(struct lister);
    *lister_at(listers, index) = *lister_at(listers, count_of(listers));
}

/* A thread can also sleep between two entries, in a page fault. Unless /proc rules that out, only its exit counts. */
static bool may_add_page(struct lister *lister)
{
    uint64_t ticks = 0;
    if (!lister->has_reply)
        return true;
    char state = proc_stat_read(lister->thread, &ticks);
    if (!state)
        return inode_probe_thread_state(lister->thread) != 'X';
    if (state == 'S')
        return proc_syscall_classify(lister->thread) != PROC_SYSCALL_OTHER;
    return proc_stat_is_stalled(state, ticks, &lister->goal_ticks);
}

void listers_close(struct listers *listers) { buf_close(&listers->threads); }

int listers_on_request(struct listers *listers, int thread, uint64_t dir, uint32_t generation)
{
    const struct lister lister = {.thread = thread, .dir = dir, .generation = generation};
    listers_on_reply(listers, thread, false);
    if (count_of(listers) >= 2 * listers->kept + SPARE_LISTERS) {
        listers_find_pending(listers, ALL_DIRS, 0);
        listers->kept = count_of(listers);
    }
    return thread ? buf_append(&listers->threads, &lister, sizeof lister) : 0;
}

void listers_on_reply(struct listers *listers, int thread, bool has_entries)
{
    for (size_t i = count_of(listers); i--;) {
        if (lister_at(listers, i)->thread != thread)
            continue;
        if (has_entries)
            lister_at(listers, i)->has_reply = true;
        else
            remove_at(listers, i);
    }
}

enum pending_page listers_find_pending(struct listers *listers, uint64_t dir, uint32_t generation)
{
    enum pending_page oldest = PAGE_NONE;
    for (size_t i = count_of(listers); i--;) {
        struct lister *lister = lister_at(listers, i);
        if (dir != ALL_DIRS && lister->dir != dir)
            continue;
        if (!may_add_page(lister))
            remove_at(listers, i);
        else if (oldest != PAGE_OLD)
            oldest = lister->generation == generation ? PAGE_CURRENT : PAGE_OLD;
    }
    return oldest;
}

void listers_visit_replied(struct listers *listers, void (*visit)(void *user, int thread, uint64_t dir), void *user)
{
    for (size_t i = count_of(listers); i--;)
        if (lister_at(listers, i)->has_reply)
            visit(user, lister_at(listers, i)->thread, lister_at(listers, i)->dir);
}
