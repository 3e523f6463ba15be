#include "fsd/coherence/listing_end.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/state/fs.h"
#include "kvcore/base/container_of.h"

#include <stdlib.h>

struct delayed_end {
    struct attr_wait wait;
    uint32_t generation;
};

int listing_end_record_page(struct kernel_request *req, uint64_t id, uint32_t generation, bool is_unsent)
{
    const struct sent_reply page = {SENT_PAGE, req->caller.pid, id, is_unsent, .generation = generation};
    return page.thread ? sent_replies_add(&fs_of(req)->sent_replies, page) : 0;
}

bool listing_end_has_pending_page(struct fs *fs, uint64_t id, bool must_be_old)
{
    const struct sent_reply *page;
    sent_replies_poll(&fs->sent_replies, SENT_PAGE, id);
    for (size_t cursor = 0; (page = sent_replies_next(&fs->sent_replies, SENT_PAGE, id, &cursor));)
        if (!must_be_old || page->generation != attr_barrier_state(fs->barrier, id)->generation)
            return true;
    return false;
}

/* A reply that is too short for an entry ends the program's listing, but does not complete the kernel's cache. */
static void send_end(struct kernel_request *req, uint64_t id, uint32_t generation)
{
    static const char padding[8];
    struct fs *fs = fs_of(req);
    const struct inode_state *state = attr_barrier_state(fs->barrier, id);
    uint32_t thread = sent_replies_can_observe(&fs->sent_replies, req->caller.pid) ? (uint32_t)req->caller.pid : 0;
    if (!thread)
        attr_barrier_note(fs->barrier, id, INODE_LISTER_HIDDEN);
    bool may_truncate = generation != state->generation && !inode_state_is_safe_end(state, thread);
    const struct sent_reply end = {SENT_LISTING_END, (pid_t)thread, .id = id};
    if (may_truncate || !inode_state_may_complete(state) || !attr_barrier_poll_completer(fs->barrier, id) ||
        (thread && sent_replies_add(&fs->sent_replies, end) < 0)) {
        kernel_reply_data(req, padding, sizeof padding);
        return;
    }
    const struct inode_event completed = {INODE_LISTING_COMPLETED, .thread = thread,
                                          .has_pending_page = listing_end_has_pending_page(fs, id, false)};
    attr_barrier_record(fs->barrier, id, &completed);
    kernel_reply_error(req, 0);
}

static void on_dropped(struct attr_wait *wait)
{
    struct delayed_end *end = container_of(wait, struct delayed_end, wait);
    send_end(wait->req, wait->attr.id, end->generation);
    free(end);
}

void listing_end_reply(struct kernel_request *req, uint64_t id, uint32_t generation)
{
    struct fs *fs = fs_of(req);
    const struct inode_state *state = attr_barrier_state(fs->barrier, id);
    if (state->has_mixed_listing && !listing_end_has_pending_page(fs, id, true))
        attr_barrier_note(fs->barrier, id, INODE_OLD_LISTERS_RESUMED);
    bool needs_drop = !state->has_mixed_listing && inode_state_stale(state) & INODE_CONTENTS;
    struct delayed_end *end = needs_drop ? malloc(sizeof *end) : NULL;
    if (!end) {
        send_end(req, id, generation);
        return;
    }
    end->generation = generation;
    end->wait = (struct attr_wait){
        ATTR_WAIT_STEP, {.id = id, .mode = S_IFDIR}, .required = INODE_CONTENTS, .req = req, .on_done = on_dropped};
    kernel_request_set_interrupt(req, NULL, NULL); /* no server request is left to interrupt */
    attr_barrier_wait(fs->barrier, &end->wait);
}
