#include "kvcore/store/state/sessions.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum {
    SLOT_MASK = 0xffff,
    SLOTS_FIRST = 8,
    ANSWERED_BYTES = 192, /* a node's attributes with the envelope; a longer answer makes its buffer grow */
};

void sessions_init(struct sessions *sessions)
{
    *sessions = (struct sessions){.max = SESSIONS_MAX};
    TAILQ_INIT(&sessions->connected);
    TAILQ_INIT(&sessions->away);
}

struct lasting *sessions_any(const struct sessions *sessions)
{
    struct lasting *lasting = TAILQ_FIRST(&sessions->connected);
    return lasting ? lasting : TAILQ_FIRST(&sessions->away);
}

static struct lasting_list *list_of(struct sessions *sessions, const struct lasting *lasting)
{
    return lasting->away ? &sessions->away : &sessions->connected;
}

int sessions_begin(struct sessions *sessions, uint64_t key, uint64_t id, int64_t now_ms, struct lasting **ret_lasting)
{
    CHECK(key && id && !radix_find(&sessions->by_key, key) && !radix_find(&sessions->by_id, id));
    if (sessions->by_key.count >= sessions->max)
        return KV_BUSY;
    struct lasting *lasting = calloc(1, sizeof *lasting);
    if (!lasting)
        return -ENOMEM;
    int rc = radix_set(&sessions->by_key, &sessions->mem, key, lasting);
    if (rc < 0)
        goto err_lasting;
    rc = radix_set(&sessions->by_id, &sessions->mem, id, lasting);
    if (rc < 0)
        goto err_key;
    lasting->key = key;
    lasting->walk = sessions->walks;
    lasting->session.id = id;
    lasting->since_ms = now_ms;
    TAILQ_INSERT_TAIL(&sessions->connected, lasting, list);
    *ret_lasting = lasting;
    return 0;

err_key:
    radix_remove(&sessions->by_key, &sessions->mem, key);
err_lasting:
    free(lasting);
    return rc;
}

struct lasting *sessions_find(const struct sessions *sessions, uint64_t key)
{
    struct lasting *lasting = radix_find(&sessions->by_key, key);
    return lasting && !lasting->leaves ? lasting : NULL;
}

struct lasting *sessions_by_id(const struct sessions *sessions, uint64_t id)
{
    return radix_find(&sessions->by_id, id);
}

void sessions_move(struct sessions *sessions, struct sessions *from)
{
    CHECK(!sessions_any(sessions) && TAILQ_EMPTY(&from->connected));
    sessions->mem = from->mem;
    sessions->by_key = from->by_key;
    sessions->by_id = from->by_id;
    sessions->answers = from->answers;
    TAILQ_CONCAT(&sessions->away, &from->away, list);
    sessions_init(from);
}

void sessions_expect(struct sessions *sessions, int64_t now_ms)
{
    struct lasting *lasting;
    CHECK(TAILQ_EMPTY(&sessions->connected));
    sessions->expected_since_ms = now_ms;
    TAILQ_FOREACH(lasting, &sessions->away, list) {
        lasting->since_ms = now_ms;
        lasting->expected = !lasting->lapsed;
        sessions->expected += lasting->expected;
    }
}

void sessions_give_up(struct sessions *sessions, struct lasting *lasting)
{
    sessions->expected -= lasting->expected;
    lasting->expected = lasting->rejects_reclaims = false;
    radix_close(&lasting->failed_reclaims, &sessions->mem);
    lasting->failed_reclaims = (struct radix){0};
}

static void move(struct sessions *sessions, struct lasting *lasting, bool away, int64_t now_ms)
{
    TAILQ_REMOVE(list_of(sessions, lasting), lasting, list);
    lasting->away = away;
    lasting->since_ms = now_ms;
    TAILQ_INSERT_TAIL(list_of(sessions, lasting), lasting, list);
}

void sessions_leave(struct sessions *sessions, struct lasting *lasting, int64_t now_ms)
{
    move(sessions, lasting, true, now_ms);
}

void sessions_return(struct sessions *sessions, struct lasting *lasting, int64_t now_ms)
{
    sessions->resumed++;
    if (lasting->lapsed)
        sessions_before_change(sessions, lasting);
    lasting->lapsed = false;
    move(sessions, lasting, false, now_ms);
}

void sessions_forget(struct sessions *sessions, struct lasting *lasting)
{
    CHECK(!lasting->session.member.joined && !lasting->session.held.count);
    sessions_before_change(sessions, lasting);
    sessions_give_up(sessions, lasting);
    for (uint32_t i = 0; i < lasting->slot_count; i++)
        if (lasting->slots[i]) {
            buf_close(&lasting->slots[i]->answer);
            free(lasting->slots[i]);
        }
    sessions->answers -= lasting->slot_count;
    free(lasting->slots);
    lasting_reset_covers(lasting, false);
    radix_remove(&sessions->by_key, &sessions->mem, lasting->key);
    radix_remove(&sessions->by_id, &sessions->mem, lasting->session.id);
    TAILQ_REMOVE(list_of(sessions, lasting), lasting, list);
    free(lasting);
}

struct lasting *sessions_next_over(struct sessions *sessions, int64_t now_ms, int64_t term_ms)
{
    struct lasting *lasting;
    TAILQ_FOREACH(lasting, &sessions->away, list) {
        int64_t away_ms = now_ms - lasting->since_ms;
        if (away_ms < term_ms)
            return NULL; /* all others went away later */
        if (lasting->was_unknown && !lasting->lease_ms && away_ms < SESSION_ALONG_MS)
            continue; /* no recall has told its client of this shard */
        if (lasting->lapsed ? away_ms >= SESSION_KEPT_MS : !lasting->session.member.joined)
            return lasting;
    }
    return NULL;
}

/* --- what a new primary knows --- */

void lasting_reset_covers(struct lasting *lasting, bool bounded)
{
    cover_close(&lasting->cached);
    cover_close(&lasting->locked);
    lasting->cached.bounded = lasting->locked.bounded = bounded;
}

void sessions_forget_covers(struct sessions *sessions)
{
    struct lasting *lasting;
    for (uint64_t id = 0; (lasting = radix_next(&sessions->by_id, id, &id)); id++) {
        sessions_before_change(sessions, lasting);
        lasting_reset_covers(lasting, false);
    }
}

void sessions_forget_hosts(struct sessions *sessions)
{
    struct lasting *lasting;
    for (uint64_t id = 0; (lasting = radix_next(&sessions->by_id, id, &id)); id++) {
        sessions_before_change(sessions, lasting);
        lasting->same_host = false;
    }
}

static bool any_may_claim_lock(const struct lasting_list *list, uint64_t id)
{
    const struct lasting *lasting;
    TAILQ_FOREACH(lasting, list, list)
        if (lasting->expected && cover_has(&lasting->locked, id))
            return true;
    return false;
}

bool sessions_may_claim_lock(const struct sessions *sessions, uint64_t id)
{
    return sessions->expected &&
           (any_may_claim_lock(&sessions->away, id) || any_may_claim_lock(&sessions->connected, id));
}

static bool any_may_claim(const struct lasting_list *list)
{
    const struct lasting *lasting;
    TAILQ_FOREACH(lasting, list, list)
        if (lasting->expected && (lasting->lease_ms || !lasting->locked.bounded || lasting->locked.count))
            return true;
    return false;
}

bool sessions_may_claim_any(const struct sessions *sessions)
{
    return sessions->expected && (any_may_claim(&sessions->away) || any_may_claim(&sessions->connected));
}

struct bytes session_covers_encode(char *out, const struct cover *cached, const struct cover *locked, bool replaces)
{
    out[0] = SESSION_COVERS;
    const char *end = cover_encode(cover_encode(out + 1, cached, replaces), locked, replaces);
    return bytes_make(out, (size_t)(end - out));
}

/* --- answers --- */

static struct answered *slot_of(const struct lasting *lasting, uint64_t message)
{
    uint32_t slot = message & SLOT_MASK;
    return slot < lasting->slot_count ? lasting->slots[slot] : NULL;
}

const struct answered *lasting_repeats(struct sessions *sessions, struct lasting *lasting, uint64_t message)
{
    struct answered *answered = slot_of(lasting, message);
    if (!answered || answered->message == 0)
        return NULL;
    if (answered->message == message)
        return answered;
    lasting_clear(sessions, lasting, message);
    return NULL;
}

bool lasting_has_later(struct lasting *lasting, uint64_t message)
{
    const struct answered *answered = slot_of(lasting, message);
    return answered && answered->message > message;
}

void lasting_clear(struct sessions *sessions, struct lasting *lasting, uint64_t message)
{
    struct answered *answered = slot_of(lasting, message);
    if (!answered || answered->message == 0)
        return;
    sessions_before_change(sessions, lasting);
    answered->message = 0;
}

/* The bound is on the size of the tables, not on the answers in them, since one request can fill any slot. */
static int slots_grow(struct sessions *sessions, struct lasting *lasting, uint32_t slot)
{
    uint32_t count = lasting->slot_count ? lasting->slot_count : SLOTS_FIRST;
    while (count <= slot)
        count *= 2;
    if (sessions->answers + count - lasting->slot_count > SESSION_ANSWERS_MAX)
        return KV_BUSY;
    struct answered **slots = realloc(lasting->slots, count * sizeof(struct answered *));
    if (!slots)
        return -ENOMEM;
    memset(slots + lasting->slot_count, 0, (count - lasting->slot_count) * sizeof(struct answered *));
    sessions->answers += count - lasting->slot_count;
    lasting->slots = slots;
    lasting->slot_count = count;
    return 0;
}

int lasting_prepare(struct sessions *sessions, struct lasting *lasting, uint64_t message)
{
    uint32_t slot = message & SLOT_MASK;
    sessions_before_change(sessions, lasting);
    int rc = slot < lasting->slot_count ? 0 : slots_grow(sessions, lasting, slot);
    if (rc < 0)
        return rc;
    struct answered *answered = lasting->slots[slot];
    if (!answered)
        answered = lasting->slots[slot] = calloc(1, sizeof *answered);
    if (!answered)
        return -ENOMEM;
    answered->answer.len = 0;
    answered->held = 0;
    answered->footprint = (struct footprint){0};
    return buf_reserve(&answered->answer, ANSWERED_BYTES);
}

struct answered *lasting_slot(struct lasting *lasting, uint64_t message)
{
    struct answered *answered = slot_of(lasting, message);
    CHECK(answered && answered->message == 0 && answered->answer.len == 0);
    return answered;
}
