#include "fsd/cache/inuse_replies.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"

void gone_init(struct gone *gone, struct inodes *inodes) { *gone = (struct gone){.inodes = inodes}; }

static void batch_close(struct gone_batch *batch)
{
    buf_close(&batch->ids);
    *batch = (struct gone_batch){0};
}

void gone_close(struct gone *gone)
{
    batch_close(&gone->asked);
    batch_close(&gone->next);
}

void gone_forget(struct gone *gone) { gone_close(gone); }

/* Answers the questions in `asked`: names the nodes that the kernel knows, which are held from now on. */
static void answer(struct gone *gone)
{
    struct gone_batch asked = gone->asked;
    struct buf refs = {0};
    uint64_t id;
    gone->asked = (struct gone_batch){0};
    for (size_t at = 0; at < asked.ids.len; at += sizeof id) {
        memcpy(&id, asked.ids.data + at, sizeof id);
        struct kv_ref ref = kv_ref_id(id);
        if (!inodes_hold(gone->inodes, id))
            continue;
        if (buf_append(&refs, &ref, sizeof ref) < 0)
            inodes_let_go(gone->inodes, id);
        if (refs.len == REFS_MAX * sizeof ref) {
            gone->keep(gone->user, 0, (const struct kv_ref *)(const void *)refs.data, REFS_MAX);
            refs.len = 0;
        }
    }
    gone->keep(gone->user, asked.number, (const struct kv_ref *)(const void *)refs.data,
               refs.len / sizeof(struct kv_ref));
    buf_close(&refs);
    batch_close(&asked);
}

/* Invalidates the dentries of the inodes in `asked`. False: they have none. */
static bool unpin_asked(struct gone *gone)
{
    bool any = false;
    uint64_t id;
    for (size_t at = 0; gone->unpin && at < gone->asked.ids.len; at += sizeof id) {
        memcpy(&id, gone->asked.ids.data + at, sizeof id);
        if (inodes_lookups(gone->inodes, id))
            any |= gone->unpin(gone->user, id);
    }
    return any;
}

static void unpin_or_reply(struct gone *gone)
{
    gone->asked.unpinning = unpin_asked(gone);
    if (!gone->asked.unpinning)
        answer(gone);
}

/* Takes up the questions that came since, as long as no request of the older era is under way. */
static void go_on(struct gone *gone)
{
    while (!gone->asked.number && gone->next.number && !gone->telling[!gone->era]) {
        gone->asked = gone->next;
        gone->next = (struct gone_batch){0};
        gone->era = !gone->era;
        if (gone->telling[!gone->era] == 0)
            unpin_or_reply(gone);
    }
}

void gone_take(struct gone *gone, const struct kv_gone *question)
{
    if (buf_append(&gone->next.ids, question->ids, question->count * sizeof *question->ids) < 0)
        return;
    gone->next.number = question->number;
    go_on(gone);
}

bool gone_hurry(struct gone *gone)
{
    if (gone->asked.number && gone->asked.number <= gone->overdue && !gone->asked.unpinning) {
        unpin_asked(gone);
        answer(gone);
    }
    if (!gone->asked.number) { /* the old era goes on, so no new one can begin for these */
        gone->asked = gone->next;
        gone->next = (struct gone_batch){0};
    }
    gone->overdue = gone->asked.number;
    return gone->asked.number;
}

unsigned gone_tells(struct gone *gone)
{
    gone->telling[gone->era]++;
    return gone->era;
}

void gone_told(struct gone *gone, unsigned era)
{
    CHECK(gone->telling[era] > 0);
    gone->telling[era]--;
    if (era == gone->era || gone->telling[era])
        return;
    if (gone->asked.number)
        unpin_or_reply(gone);
    go_on(gone);
}

void gone_unpinned(struct gone *gone)
{
    if (!gone->asked.unpinning)
        return;
    answer(gone);
    go_on(gone);
}
