/* The other sentinels: their votes when a primary is missed, and a roll call for `kv sentinel status` and `check`. */
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/host_id.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum { ROLL_CALL_MS = 1000, ROLL_CALL_SOON_MS = 250 /* while one is missing or unwell */ };

static const char not_asked[] = "not asked yet";

struct roll_call {
    struct sentinel *sentinel;
    char address[MEMBER_ADDRESS_BYTES];
};

/* A vote that is asked for. */
struct poll {
    struct watching *watching;
    uint64_t epoch;
};

void fellows_answer(struct sentinel *sentinel, const struct inquiry *inquiry, struct opinion *ret_opinion)
{
    const struct watching *watching = sentinel_find(sentinel, bytes_of(inquiry->name));
    *ret_opinion = (struct opinion){.sentinel = sentinel->id,
                                    .registers_id = sentinel->registers->id,
                                    .misses = watching && monitor_misses(&watching->monitor, inquiry->epoch)};
    if (inquiry->name[0])
        return;
    ret_opinion->host = host_id();
    ret_opinion->time_ms = sentinel_wall_ms();
    memcpy(ret_opinion->trouble, sentinel->registers->trouble, sizeof ret_opinion->trouble);
    for (uint32_t i = 0; i < sentinel->settings->monitor_count; i++)
        opinion_add_name(ret_opinion, sentinel->settings->monitors[i].name);
}

/* Takes `user`, which on_reply has to free. */
static void inquire(struct sentinel *sentinel, const char *address, const struct inquiry *inquiry,
                    peers_on_reply *on_reply, void *user)
{
    struct buf bytes = {0};
    int rc = inquiry_encode(&bytes, inquiry);
    const struct kv_request request = {.op = KV_OP_OPINION, .value = buf_bytes(&bytes)};
    if (rc < 0 || peers_call(&sentinel->peers, address, &request, MONITOR_PATIENCE_MS, on_reply, user) < 0)
        free(user);
    buf_close(&bytes);
}

/* Reads an answer. Returns why it does not count; NULL: it does. */
static const char *read_opinion(const struct sentinel *sentinel, const struct kv_reply *reply,
                                struct opinion *ret_opinion)
{
    if (reply->error)
        return reply->text[0] ? reply->text : error_text(reply->error);
    if (opinion_decode(kv_reply_bytes(reply), ret_opinion) < 0)
        return "its answer is of another version of kvfs";
    uint64_t ours = sentinel->registers->id, theirs = ret_opinion->registers_id;
    return ours && theirs && ours != theirs ? "it belongs to another group of sentinels" : NULL;
}

/* --- votes -------------------------------------------------------------------------------------------------------- */

static void on_vote(void *user, const struct kv_reply *reply)
{
    struct poll *poll = user;
    const struct sentinel *sentinel = poll->watching->sentinel;
    struct opinion opinion;
    if (!sentinel->closing && !read_opinion(sentinel, reply, &opinion) && opinion.misses &&
        opinion.sentinel != sentinel->id) {
        monitor_voted(&poll->watching->monitor, opinion.sentinel, poll->epoch, clock_now_ms());
        watching_wake(poll->watching);
    }
    free(poll);
}

static struct fellow *find_fellow(struct fellowship *all, const char *address)
{
    for (uint32_t i = 0; i < all->count; i++)
        if (strcmp(all->fellows[i].address, address) == 0)
            return &all->fellows[i];
    return NULL;
}

void fellows_poll(struct watching *watching)
{
    struct sentinel *sentinel = watching->sentinel;
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    struct inquiry inquiry = {.epoch = watching->monitor.roster.config.epoch};
    memcpy(inquiry.name, watching->monitor.settings->name, sizeof inquiry.name);
    for (uint32_t i = 0; i < list->count; i++) {
        const struct fellow *fellow = find_fellow(&sentinel->fellowship, list->addresses[i]);
        struct poll *poll = fellow && fellow->is_self ? NULL : malloc(sizeof *poll);
        if (!poll)
            continue;
        *poll = (struct poll){watching, inquiry.epoch};
        inquire(sentinel, list->addresses[i], &inquiry, on_vote, poll);
    }
}

/* --- the roll call ------------------------------------------------------------------------------------------------ */

static void note_fellow(struct sentinel *sentinel, const char *event, const char *address, const char *how)
{
    char text[2 * ERROR_TEXT_BYTES];
    snprintf(text, sizeof text, "%s: %s", address, how);
    sentinel_note(sentinel, "", event, text);
}

static void on_roll(void *user, const struct kv_reply *reply)
{
    struct roll_call *call = user;
    struct sentinel *sentinel = call->sentinel;
    struct fellow *fellow = sentinel->closing ? NULL : find_fellow(&sentinel->fellowship, call->address);
    free(call);
    if (!fellow)
        return;
    const char *failure = read_opinion(sentinel, reply, &fellow->opinion);
    bool is_first = strcmp(fellow->failure, not_asked) == 0;
    if (failure && (is_first || !fellow->failure[0]))
        note_fellow(sentinel, "silent", fellow->address, failure);
    else if (!failure && !is_first && fellow->failure[0])
        note_fellow(sentinel, "back", fellow->address, "it answers");
    snprintf(fellow->failure, sizeof fellow->failure, "%.191s", failure ? failure : "");
    fellow->is_self = !failure && fellow->opinion.sentinel == sentinel->id;
    fellow->clock_ahead_ms = fellow->opinion.time_ms - sentinel_wall_ms();
}

/* Makes the fellows those that the registers list. Who stays keeps what is known of it. */
static void list_fellows(struct sentinel *sentinel)
{
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    struct fellowship *all = &sentinel->fellowship, before = *all;
    all->count = list->count;
    for (uint32_t i = 0; i < list->count; i++) {
        struct fellow *fellow = &all->fellows[i], *known = find_fellow(&before, list->addresses[i]);
        *fellow = known ? *known : (struct fellow){0};
        if (known)
            continue;
        memcpy(fellow->address, list->addresses[i], sizeof fellow->address);
        memcpy(fellow->failure, not_asked, sizeof not_asked);
        if (before.count)
            note_fellow(sentinel, "added", fellow->address, "it is one of the sentinels now");
    }
    for (uint32_t i = 0; i < before.count; i++)
        if (!find_fellow(all, before.fellows[i].address))
            note_fellow(sentinel, "removed", before.fellows[i].address, "it is none of the sentinels any more");
}

static void note_trouble(struct sentinel *sentinel)
{
    const char *trouble = sentinel->registers->trouble;
    if (strcmp(trouble, sentinel->trouble) == 0)
        return;
    memcpy(sentinel->trouble, trouble, sizeof sentinel->trouble);
    sentinel_note(sentinel, "", trouble[0] ? "trouble" : "well", trouble[0] ? trouble : "this sentinel is at work");
}

static bool are_well(const struct fellowship *all)
{
    for (uint32_t i = 0; i < all->count; i++)
        if (all->fellows[i].failure[0] || all->fellows[i].opinion.trouble[0])
            return false;
    return true;
}

static void on_roll_call(uv_timer_t *timer)
{
    struct sentinel *sentinel = timer->data;
    const struct inquiry inquiry = {0};
    if (sentinel->fellowship.count) /* at the start the registers have not had time yet */
        note_trouble(sentinel);
    list_fellows(sentinel);
    uv_timer_start(timer, on_roll_call, are_well(&sentinel->fellowship) ? ROLL_CALL_MS : ROLL_CALL_SOON_MS, 0);
    for (uint32_t i = 0; i < sentinel->fellowship.count; i++) {
        struct fellow *fellow = &sentinel->fellowship.fellows[i];
        struct roll_call *call = fellow->is_self ? NULL : malloc(sizeof *call);
        if (fellow->is_self)
            fellows_answer(sentinel, &inquiry, &fellow->opinion);
        if (!call)
            continue;
        call->sentinel = sentinel;
        memcpy(call->address, fellow->address, sizeof call->address);
        inquire(sentinel, fellow->address, &inquiry, on_roll, call);
    }
}

void fellows_follow_list(struct sentinel *sentinel)
{
    const struct sentinel_list *list = &sentinel->registers->sentinels;
    bool is_same = list->count == sentinel->fellowship.count;
    for (uint32_t i = 0; is_same && i < list->count; i++)
        is_same = find_fellow(&sentinel->fellowship, list->addresses[i]);
    if (is_same || sentinel->closing)
        return;
    on_roll_call(&sentinel->roll_call);
    charting_wake(sentinel);
}

void fellows_start(struct sentinel *sentinel)
{
    sentinel->fellowship.keeps_registers = sentinel->registers->ops->serve;
    sentinel->roll_call.data = sentinel;
    uv_timer_start(&sentinel->roll_call, on_roll_call, 0, 0);
}
