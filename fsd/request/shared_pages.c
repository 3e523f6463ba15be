#include "fsd/request/shared_pages.h"

#include "fsd/state/fs.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/container_of.h"

static void on_written_back(struct attr_wait *wait)
{
    container_of(wait, struct shared_pages, wait)->is_waiting = false;
}

/* Returns the next file that is still shared, or 0 if there is none. */
static uint64_t take_turn(struct shared_pages *shared)
{
    while (shared->ids.len) {
        shared->next %= shared->ids.len / sizeof(uint64_t);
        uint64_t id = ((const uint64_t *)(const void *)shared->ids.data)[shared->next];
        if (shared->confirm(shared->fs, id)) {
            shared->next++;
            return id;
        }
        BUF_FILTER(uint64_t, other, &shared->ids, *other != id);
    }
    return 0;
}

static void on_tick(uv_timer_t *timer)
{
    struct shared_pages *shared = container_of(timer, struct shared_pages, timer);
    if (shared->is_waiting)
        return;

    uint64_t id = take_turn(shared);
    if (!id) {
        uv_timer_stop(timer);
        return;
    }

    shared->is_waiting = true;
    shared->wait = (struct attr_wait){
        ATTR_WAIT_STEP, {.id = id, .mode = S_IFREG}, .required = INODE_DIRTY, .on_done = on_written_back};
    attr_barrier_wait(shared->fs->barrier, &shared->wait);
}

void shared_pages_add(struct shared_pages *shared, uint64_t id)
{
    BUF_FOREACH(const uint64_t, other, &shared->ids)
        if (*other == id)
            return;

    if (buf_append(&shared->ids, &id, sizeof id) == 0 && !uv_is_active((uv_handle_t *)&shared->timer))
        uv_timer_start(&shared->timer, on_tick, SHARED_PAGES_POLL_MS, SHARED_PAGES_POLL_MS);
}

void shared_pages_init(struct shared_pages *shared, struct fs *fs, uv_loop_t *loop,
                       bool (*confirm)(struct fs *fs, uint64_t id))
{
    *shared = (struct shared_pages){.confirm = confirm, .fs = fs};
    uv_timer_init(loop, &shared->timer);
}

void shared_pages_close(struct shared_pages *shared)
{
    buf_close(&shared->ids);
    uv_close((uv_handle_t *)&shared->timer, nullptr);
}
