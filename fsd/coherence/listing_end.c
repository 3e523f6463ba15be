#include "fsd/coherence/listing_end.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/host/proc_stat.h"
#include "fsd/state/fs.h"

#include <stdlib.h>

static enum pending_page find_pending(struct fs *fs, uint64_t id)
{
    return listers_find_pending(&fs->listers, id, attr_barrier_state(fs->barrier, id)->generation);
}

/* A reply that is too short for an entry ends the program's listing, but does not complete the kernel's cache. */
static void send_end(struct kernel_request *req, uint64_t id)
{
    static const char padding[8];
    struct fs *fs = fs_of(req);
    const struct inode_state *state = attr_barrier_state(fs->barrier, id);
    uint64_t ticks = 0;
    uint32_t thread = req->caller.pid && proc_stat_read(req->caller.pid, &ticks) ? (uint32_t)req->caller.pid : 0;
    /* Only this check reveals a thread that has an id, but is hidden in /proc. */
    attr_barrier_record(fs->barrier, id, &(struct inode_event){INODE_LISTING_REQUESTED, .thread = thread});
    if (!inode_state_may_complete(state) ||
        !(state->completer == thread || attr_barrier_has_completer_resumed(state))) {
        kernel_reply_data(req, padding, sizeof padding);
        return;
    }
    const struct inode_event completed = {INODE_LISTING_COMPLETED, .thread = thread, .ticks = (uint32_t)ticks,
                                          .has_pending_page = find_pending(fs, id) != PAGE_NONE};
    attr_barrier_record(fs->barrier, id, &completed);
    kernel_reply_error(req, 0);
}

static void on_dropped(struct attr_wait *wait)
{
    send_end(wait->req, wait->attr.id);
    free(wait);
}

void listing_end_reply(struct kernel_request *req, uint64_t id)
{
    struct fs *fs = fs_of(req);
    const struct inode_state *state = attr_barrier_state(fs->barrier, id);
    if (state->has_mixed_listing && find_pending(fs, id) != PAGE_OLD)
        attr_barrier_note(fs->barrier, id, INODE_OLD_PAGES_ADDED);
    bool needs_drop = !state->has_mixed_listing && inode_state_stale(state) & INODE_CONTENTS;
    struct attr_wait *wait = needs_drop ? malloc(sizeof *wait) : NULL;
    if (!wait) {
        send_end(req, id);
        return;
    }
    *wait = (struct attr_wait){
        ATTR_WAIT_STEP, {.id = id, .mode = S_IFDIR}, .required = INODE_CONTENTS, .req = req, .on_done = on_dropped};
    kernel_request_set_interrupt(req, NULL, NULL); /* no server request is left to interrupt */
    attr_barrier_wait(fs->barrier, wait);
}
