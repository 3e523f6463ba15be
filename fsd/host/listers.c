#include "fsd/host/listers.h"

#include "fsd/host/proc_stat.h"

enum { SPARE_LISTERS = 64, ALL_DIRS = 0 };

struct lister {
    int thread;
    uint64_t dir, version;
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

/* Returns how many threads remain that have a page of another version of the directory. */
static size_t remove_resumed(struct listers *listers, uint64_t dir, uint64_t version)
{
    size_t stalled = 0;
    for (size_t i = count_of(listers); i--;) {
        struct lister *lister = lister_at(listers, i);
        if (dir != ALL_DIRS && (lister->dir != dir || lister->version == version))
            continue;
        if (proc_stat_is_stalled(lister->thread, &lister->goal_ticks))
            stalled++;
        else
            remove_at(listers, i);
    }
    return stalled;
}

void listers_close(struct listers *listers) { buf_close(&listers->threads); }

int listers_add(struct listers *listers, int thread, uint64_t dir, uint64_t version)
{
    const struct lister lister = {.thread = thread, .dir = dir, .version = version};
    if (count_of(listers) >= 2 * listers->kept + SPARE_LISTERS)
        listers->kept = remove_resumed(listers, ALL_DIRS, 0);
    return thread ? buf_append(&listers->threads, &lister, sizeof lister) : 0;
}

void listers_remove(struct listers *listers, int thread)
{
    for (size_t i = count_of(listers); i--;)
        if (lister_at(listers, i)->thread == thread)
            remove_at(listers, i);
}

bool listers_has_stalled(struct listers *listers, uint64_t dir, uint64_t version)
{
    return remove_resumed(listers, dir, version) > 0;
}
