#include "kvcore/store/state/sessions.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

enum {
    SLOT_MASK = 0xffff,
    SLOTS_FIRST = 8,
    CACHED_REPLY_BYTES = 192, /* fits a reply with an inode's attributes; the buffer grows for a longer reply */
};

void sessions_init(struct sessions *sessions)
{
    *sessions = (struct sessions){.max = SESSIONS_MAX};
    TAILQ_INIT(&sessions->connected);
    TAILQ_INIT(&sessions->disconnected);
}

struct resumable_session *sessions_any(const struct sessions *sessions)
{
    struct resumable_session *resumable = TAILQ_FIRST(&sessions->connected);
    return resumable ? resumable : TAILQ_FIRST(&sessions->disconnected);
}

static struct resumable_list *list_of(struct sessions *sessions, const struct resumable_session *resumable)
{
    return resumable->disconnected ? &sessions->disconnected : &sessions->connected;
}

int sessions_add(struct sessions *sessions, uint64_t key, uint64_t id, int64_t now_ms,
                 struct resumable_session **ret_resumable)
{
    CHECK(key && id && !radix_find(&sessions->by_key, key) && !radix_find(&sessions->by_id, id));
    if (sessions->by_key.count >= sessions->max)
        return KV_BUSY;
    struct resumable_session *resumable = calloc(1, sizeof *resumable);
    if (!resumable)
        return -ENOMEM;
    int rc = radix_set(&sessions->by_key, &sessions->mem, key, resumable);
    if (rc == 0)
        rc = radix_set(&sessions->by_id, &sessions->mem, id, resumable);
    if (rc < 0) {
        radix_remove(&sessions->by_key, &sessions->mem, key);
        free(resumable);
        return rc;
    }
    resumable->key = key;
    resumable->walk = sessions->walks;
    resumable->session.id = id;
    resumable->since_ms = now_ms;
    TAILQ_INSERT_TAIL(&sessions->connected, resumable, list);
    *ret_resumable = resumable;
    return 0;
}

struct resumable_session *sessions_find(const struct sessions *sessions, uint64_t key)
{
    struct resumable_session *resumable = radix_find(&sessions->by_key, key);
    return resumable && !resumable->is_closing ? resumable : NULL;
}

struct resumable_session *sessions_by_id(const struct sessions *sessions, uint64_t id)
{
    return radix_find(&sessions->by_id, id);
}

void sessions_move(struct sessions *sessions, struct sessions *from)
{
    CHECK(!sessions_any(sessions) && TAILQ_EMPTY(&from->connected));
    sessions->mem = from->mem;
    sessions->by_key = from->by_key;
    sessions->by_id = from->by_id;
    sessions->reply_slots = from->reply_slots;
    sessions->long_reply_bytes = from->long_reply_bytes;
    TAILQ_CONCAT(&sessions->disconnected, &from->disconnected, list);
    sessions_init(from);
}

void sessions_start_grace(struct sessions *sessions, int64_t now_ms)
{
    struct resumable_session *resumable;
    CHECK(TAILQ_EMPTY(&sessions->connected));
    sessions->grace_start_ms = now_ms;
    TAILQ_FOREACH(resumable, &sessions->disconnected, list) {
        resumable->since_ms = now_ms;
        resumable->awaiting_reclaim = !resumable->expired;
        sessions->awaiting_reclaim += resumable->awaiting_reclaim;
    }
}

void sessions_end_reclaim(struct sessions *sessions, struct resumable_session *resumable)
{
    sessions->awaiting_reclaim -= resumable->awaiting_reclaim;
    resumable->awaiting_reclaim = resumable->rejects_reclaims = false;
    radix_close(&resumable->failed_reclaims, &sessions->mem);
    resumable->failed_reclaims = (struct radix){0};
}

static void set_disconnected(struct sessions *sessions, struct resumable_session *resumable, bool disconnected,
                             int64_t now_ms)
{
    TAILQ_REMOVE(list_of(sessions, resumable), resumable, list);
    resumable->disconnected = disconnected;
    resumable->since_ms = now_ms;
    TAILQ_INSERT_TAIL(list_of(sessions, resumable), resumable, list);
}

void sessions_disconnect(struct sessions *sessions, struct resumable_session *resumable, int64_t now_ms)
{
    set_disconnected(sessions, resumable, true, now_ms);
}

void sessions_resume(struct sessions *sessions, struct resumable_session *resumable, int64_t now_ms)
{
    sessions->resumed++;
    if (resumable->expired)
        sessions_before_change(sessions, resumable);
    resumable->expired = false;
    set_disconnected(sessions, resumable, false, now_ms);
}

/* A long reply's buffer is not kept for the next reply. */
static void forget_reply(struct sessions *sessions, struct cached_reply *cached)
{
    if (cached->message && cached->encoded.len > CACHED_REPLY_BYTES) {
        sessions->long_reply_bytes -= cached->encoded.len;
        buf_close(&cached->encoded);
    }
    cached->message = 0;
}

void sessions_remove(struct sessions *sessions, struct resumable_session *resumable)
{
    CHECK(!resumable->session.lease_client.joined && !resumable->session.held.count);
    sessions_before_change(sessions, resumable);
    sessions_end_reclaim(sessions, resumable);
    for (uint32_t i = 0; i < resumable->slot_count; i++)
        if (resumable->slots[i]) {
            forget_reply(sessions, resumable->slots[i]);
            buf_close(&resumable->slots[i]->encoded);
            free(resumable->slots[i]);
        }
    sessions->reply_slots -= resumable->slot_count;
    free(resumable->slots);
    session_reset_scopes(resumable, false);
    radix_remove(&sessions->by_key, &sessions->mem, resumable->key);
    radix_remove(&sessions->by_id, &sessions->mem, resumable->session.id);
    TAILQ_REMOVE(list_of(sessions, resumable), resumable, list);
    free(resumable);
}

struct resumable_session *sessions_next_timed_out(struct sessions *sessions, int64_t now_ms, int64_t lease_ms)
{
    struct resumable_session *resumable;
    TAILQ_FOREACH(resumable, &sessions->disconnected, list) {
        int64_t disconnected_ms = now_ms - resumable->since_ms;
        if (disconnected_ms < lease_ms)
            return NULL; /* all remaining sessions disconnected later */
        if (resumable->was_unknown && !resumable->lease_ms && disconnected_ms < SESSION_MIGRATED_MS)
            continue; /* the client has no leases, so no recall has led it to this shard */
        if (resumable->expired ? disconnected_ms >= SESSION_RETENTION_MS : !resumable->session.lease_client.joined)
            return resumable;
    }
    return NULL;
}

/* --- state for a new primary --- */

void session_reset_scopes(struct resumable_session *resumable, bool bounded)
{
    lease_scope_close(&resumable->lease_scope);
    lease_scope_close(&resumable->lock_scope);
    resumable->lease_scope.bounded = resumable->lock_scope.bounded = bounded;
}

void sessions_invalidate_scopes(struct sessions *sessions)
{
    struct resumable_session *resumable;
    for (uint64_t id = 0; (resumable = radix_next(&sessions->by_id, id, &id)); id++) {
        sessions_before_change(sessions, resumable);
        session_reset_scopes(resumable, false);
    }
}

static bool any_may_reclaim_lock(const struct resumable_list *list, uint64_t id)
{
    const struct resumable_session *resumable;
    TAILQ_FOREACH(resumable, list, list)
        if (resumable->awaiting_reclaim && lease_scope_has(&resumable->lock_scope, id))
            return true;
    return false;
}

bool sessions_may_reclaim_lock(const struct sessions *sessions, uint64_t id)
{
    return sessions->awaiting_reclaim &&
           (any_may_reclaim_lock(&sessions->disconnected, id) || any_may_reclaim_lock(&sessions->connected, id));
}

static bool any_may_reclaim(const struct resumable_list *list)
{
    const struct resumable_session *resumable;
    TAILQ_FOREACH(resumable, list, list)
        if (resumable->awaiting_reclaim &&
            (resumable->lease_ms || !resumable->lock_scope.bounded || resumable->lock_scope.count))
            return true;
    return false;
}

bool sessions_may_reclaim_any(const struct sessions *sessions)
{
    return sessions->awaiting_reclaim &&
           (any_may_reclaim(&sessions->disconnected) || any_may_reclaim(&sessions->connected));
}

struct bytes session_scopes_encode(char *out, const struct lease_scope *lease_scope,
                                   const struct lease_scope *lock_scope, bool replaces)
{
    out[0] = SESSION_SCOPES;
    const char *end = lease_scope_encode(lease_scope_encode(out + 1, lease_scope, replaces), lock_scope, replaces);
    return bytes_make(out, (size_t)(end - out));
}

/* --- reply cache --- */

static struct cached_reply *slot_of(const struct resumable_session *resumable, uint64_t message)
{
    uint32_t slot = message & SLOT_MASK;
    return slot < resumable->slot_count ? resumable->slots[slot] : NULL;
}

const struct cached_reply *session_find_reply(struct sessions *sessions, struct resumable_session *resumable,
                                              uint64_t message)
{
    struct cached_reply *cached = slot_of(resumable, message);
    if (!cached || cached->message == 0)
        return NULL;
    if (cached->message == message)
        return cached;
    session_clear_reply(sessions, resumable, message);
    return NULL;
}

bool session_has_later_reply(struct resumable_session *resumable, uint64_t message)
{
    const struct cached_reply *cached = slot_of(resumable, message);
    return cached && cached->message > message;
}

uint64_t session_write_index(const struct resumable_session *resumable, uint32_t id)
{
    const struct cached_reply *cached = slot_of(resumable, id);
    return cached && id && (uint32_t)cached->message == id ? cached->index : 0;
}

void session_clear_reply(struct sessions *sessions, struct resumable_session *resumable, uint64_t message)
{
    struct cached_reply *cached = slot_of(resumable, message);
    if (!cached || cached->message == 0)
        return;
    sessions_before_change(sessions, resumable);
    forget_reply(sessions, cached);
}

bool sessions_may_cache(const struct sessions *sessions, size_t bytes)
{
    return bytes <= CACHED_REPLY_BYTES ||
           (bytes <= CACHED_REPLY_BYTES_MAX && sessions->long_reply_bytes + bytes <= LONG_REPLIES_BYTES_MAX);
}

void sessions_set_cached(struct sessions *sessions, struct resumable_session *resumable, uint64_t message,
                         uint64_t index)
{
    struct cached_reply *cached = slot_of(resumable, message);
    cached->message = message;
    cached->index = resumable->logged_index = index;
    sessions->long_reply_bytes += cached->encoded.len > CACHED_REPLY_BYTES ? cached->encoded.len : 0;
}

/* The limit applies to the table sizes rather than to the cached replies, because one request can use any reply
 * slot. */
static int slots_grow(struct sessions *sessions, struct resumable_session *resumable, uint32_t slot)
{
    uint32_t count = resumable->slot_count ? resumable->slot_count : SLOTS_FIRST;
    while (count <= slot)
        count *= 2;
    if (sessions->reply_slots + count - resumable->slot_count > CACHED_REPLIES_MAX)
        return KV_BUSY;
    struct cached_reply **slots = realloc(resumable->slots, count * sizeof(struct cached_reply *));
    if (!slots)
        return -ENOMEM;
    memset(slots + resumable->slot_count, 0, (count - resumable->slot_count) * sizeof(struct cached_reply *));
    sessions->reply_slots += count - resumable->slot_count;
    resumable->slots = slots;
    resumable->slot_count = count;
    return 0;
}

int session_reserve_reply(struct sessions *sessions, struct resumable_session *resumable, uint64_t message)
{
    uint32_t slot = message & SLOT_MASK;
    sessions_before_change(sessions, resumable);
    int rc = slot < resumable->slot_count ? 0 : slots_grow(sessions, resumable, slot);
    if (rc < 0)
        return rc;
    struct cached_reply *cached = resumable->slots[slot];
    if (!cached)
        cached = resumable->slots[slot] = calloc(1, sizeof *cached);
    if (!cached)
        return -ENOMEM;
    forget_reply(sessions, cached);
    cached->encoded.len = 0;
    cached->held = 0;
    cached->write_set = (struct write_set){0};
    return buf_reserve(&cached->encoded, CACHED_REPLY_BYTES);
}

struct cached_reply *session_reply_slot(struct resumable_session *resumable, uint64_t message)
{
    struct cached_reply *cached = slot_of(resumable, message);
    CHECK(cached && cached->message == 0 && cached->encoded.len == 0);
    return cached;
}

void session_set_mount(struct session *session, struct bytes label)
{
    char *mount = session->mount;
    size_t len = label.len < MOUNT_LABEL_BYTES ? label.len : MOUNT_LABEL_BYTES - 1;
    while (len && len < label.len && (label.data[len] & 0xc0) == 0x80) /* does not split a UTF-8 sequence */
        len--;
    for (size_t i = 0; i < len; i++)
        mount[i] = (unsigned char)label.data[i] < ' ' || label.data[i] == 127 ? '?' : label.data[i];
    mount[len] = '\0';
}
