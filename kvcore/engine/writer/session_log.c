/* AN EVENT
 *
 *   begins, or is now as said here   1, flags, varint: term of its leases in ms, 8 bytes: key, client's name
 *   lapses                           2
 *   ends                             3
 *   its covers change                4, what it has cached, what it has locked (lease_scope_encode)
 *
 * Flags: 1 the client runs on the store's own host; 2 (in a snapshot) it has lapsed; 4 its covers stay as they
 * are, and are empty if it is new or had lapsed. Without that flag they have everything. 8, 16: was_expired,
 * was_unknown. 32: locks_unchecked.
 *
 * A SESSION in a snapshot: varint: id; bytes: its event `begins`; varint: how many answers; of each varints: message
 * id, index, and bytes: the answer. An answer with the message id 0 is the event 4, which an older kvfs skips.
 */
#include "kvcore/engine/writer/session_log.h"

#include "kvcore/base/code.h"
#include "kvcore/base/error.h"

enum {
    FLAG_SAME_HOST = 1,
    FLAG_LAPSED = 2,
    FLAG_COVERS = 4,
    FLAG_WAS_LAPSED = 8,
    FLAG_WAS_UNKNOWN = 16,
    FLAG_LOCKS_UNCHECKED = 32,
    KEY_BYTES = 8
};

/* --- writing --- */

static int append_varint(struct buf *out, uint64_t number)
{
    char bytes[VARINT_BYTES_MAX];
    return buf_append(out, bytes, (size_t)(put_varint(bytes, number) - bytes));
}

static int append_bytes(struct buf *out, struct bytes bytes)
{
    int rc = append_varint(out, bytes.len);
    return rc < 0 ? rc : buf_append(out, bytes.data, bytes.len);
}

static bool has_covers(const struct resumable_session *lasting)
{
    return lasting->lease_scope.bounded || lasting->lock_scope.bounded;
}

int session_event_encode(struct buf *out, enum session_event event, const struct resumable_session *lasting)
{
    char head[2 + VARINT_BYTES_MAX + KEY_BYTES] = {(char)event};
    if (event != SESSION_STARTED)
        return buf_append(out, head, 1);
    head[1] =
        (char)((lasting->same_host ? FLAG_SAME_HOST : 0) | (lasting->expired ? FLAG_LAPSED : 0) |
               (has_covers(lasting) ? FLAG_COVERS : 0) | (lasting->was_expired ? FLAG_WAS_LAPSED : 0) |
               (lasting->was_unknown ? FLAG_WAS_UNKNOWN : 0) | (lasting->locks_unchecked ? FLAG_LOCKS_UNCHECKED : 0));
    char *at = put_varint(head + 2, lasting->lease_ms);
    put_u64(at, lasting->key);
    int rc = buf_append(out, head, (size_t)(at + KEY_BYTES - head));
    return rc < 0 ? rc : buf_append(out, lasting->session.client, strlen(lasting->session.client));
}

static int append_answer(struct buf *out, uint64_t message, uint64_t index, struct bytes answer)
{
    int rc = append_varint(out, message);
    if (rc == 0)
        rc = append_varint(out, index);
    return rc < 0 ? rc : append_bytes(out, answer);
}

int session_encode(struct buf *out, const struct resumable_session *lasting)
{
    struct buf event = {0};
    char covers[SESSION_SCOPES_BYTES_MAX];
    uint64_t count = has_covers(lasting);
    for (uint32_t i = 0; i < lasting->slot_count; i++)
        count += lasting->slots[i] && lasting->slots[i]->message;
    int rc = session_event_encode(&event, SESSION_STARTED, lasting);
    if (rc == 0)
        rc = append_varint(out, lasting->session.id);
    if (rc == 0)
        rc = append_bytes(out, buf_bytes(&event));
    if (rc == 0)
        rc = append_varint(out, count);
    if (rc == 0 && has_covers(lasting))
        rc = append_answer(out, 0, 0, session_scopes_encode(covers, &lasting->lease_scope, &lasting->lock_scope, true));
    for (uint32_t i = 0; rc == 0 && i < lasting->slot_count; i++) {
        const struct cached_reply *answered = lasting->slots[i];
        if (answered && answered->message)
            rc = append_answer(out, answered->message, answered->index, buf_bytes(&answered->encoded));
    }
    buf_close(&event);
    return rc;
}

/* --- reading --- */

static int begins(struct sessions *sessions, uint64_t id, struct bytes event, struct resumable_session **ret_lasting)
{
    struct decode decode = {event.data + 2, event.data + event.len, event.len < 2};
    uint64_t lease_ms = decode.bad ? 0 : decode_varint_to(&decode, LEASE_TERM_MS_MAX);
    size_t left = (size_t)(decode.end - decode.at);
    if (decode.bad || left < KEY_BYTES || left - KEY_BYTES >= sizeof(*ret_lasting)->session.client)
        return 0;
    struct resumable_session *lasting = sessions_by_id(sessions, id);
    uint64_t key = get_u64(decode.at);
    if (key == 0 || (lasting ? lasting->key != key : sessions_find(sessions, key) != NULL))
        return 0;
    bool had_nothing = !lasting || lasting->expired;
    int rc = lasting ? 0 : sessions_add(sessions, key, id, 0, &lasting);
    if (rc < 0)
        return rc == -ENOMEM ? rc : 0;
    sessions_before_change(sessions, lasting);
    if (!lasting->disconnected)
        sessions_disconnect(sessions, lasting, 0);
    if (had_nothing || !(event.data[1] & FLAG_COVERS))
        session_reset_scopes(lasting, event.data[1] & FLAG_COVERS);
    lasting->same_host = event.data[1] & FLAG_SAME_HOST;
    lasting->expired = event.data[1] & FLAG_LAPSED;
    lasting->was_expired = event.data[1] & FLAG_WAS_LAPSED;
    lasting->was_unknown = event.data[1] & FLAG_WAS_UNKNOWN;
    lasting->locks_unchecked = event.data[1] & FLAG_LOCKS_UNCHECKED;
    lasting->lease_ms = (uint32_t)lease_ms;
    memcpy(lasting->session.client, decode.at + KEY_BYTES, left - KEY_BYTES);
    lasting->session.client[left - KEY_BYTES] = '\0';
    *ret_lasting = lasting;
    return 0;
}

static int put_answer(struct sessions *sessions, struct resumable_session *lasting, uint64_t message, uint64_t index,
                      struct bytes answer, uint64_t held, const struct write_set *changed)
{
    /* also of the same number: the log does not show reads in between */
    session_clear_reply(sessions, lasting, message);
    int rc = session_reserve_reply(sessions, lasting, message);
    if (rc < 0)
        return rc == KV_BUSY ? 0 : rc;
    struct cached_reply *answered = session_reply_slot(lasting, message);
    rc = buf_append(&answered->encoded, answer.data, answer.len);
    answered->message = rc == 0 ? message : 0;
    answered->index = index;
    answered->held = held;
    if (changed)
        answered->write_set = *changed;
    return rc;
}

static void change_covers(struct sessions *sessions, struct resumable_session *lasting, struct bytes event)
{
    struct decode decode = {event.data + 1, event.data + event.len, false};
    sessions_before_change(sessions, lasting);
    lease_scope_decode(&lasting->lease_scope, &decode);
    lease_scope_decode(&lasting->lock_scope, &decode);
}

static int happens(struct sessions *sessions, uint64_t id, struct bytes event)
{
    struct resumable_session *lasting = sessions_by_id(sessions, id);
    if (event.data[0] == SESSION_STARTED)
        return begins(sessions, id, event, &lasting);
    if (lasting && event.data[0] == SESSION_EXPIRED) {
        sessions_before_change(sessions, lasting);
        lasting->expired = true;
        session_reset_scopes(lasting, false);
    }
    if (lasting && event.data[0] == SESSION_SCOPES)
        change_covers(sessions, lasting, event);
    if (lasting && event.data[0] == SESSION_ENDED)
        sessions_remove(sessions, lasting);
    return 0;
}

int sessions_replay(struct sessions *sessions, const struct record *record, uint64_t held,
                    const struct write_set *changed)
{
    const struct record_header *head = &record->head;
    if (head->session == 0 || record->result.len == 0)
        return 0;
    if (head->message == 0)
        return happens(sessions, head->session, record->result);
    struct resumable_session *lasting = sessions_by_id(sessions, head->session);
    return lasting ? put_answer(sessions, lasting, head->message, head->index, record->result, held, changed) : 0;
}

int sessions_decode(struct sessions *sessions, struct bytes bytes)
{
    struct decode decode = {bytes.data, bytes.data + bytes.len, false};
    int rc = 0;
    while (rc == 0 && decode.at < decode.end) {
        struct resumable_session *lasting = NULL;
        uint64_t id = decode_varint(&decode);
        struct bytes event = decode_bytes(&decode);
        uint64_t count = decode_varint(&decode);
        rc = decode.bad ? 0 : begins(sessions, id, event, &lasting);
        for (; rc == 0 && count && !decode.bad; count--) {
            uint64_t message = decode_varint(&decode);
            uint64_t index = decode_varint(&decode);
            struct bytes answer = decode_bytes(&decode);
            if (lasting && message && !decode.bad)
                rc = put_answer(sessions, lasting, message, index, answer, 0, NULL);
            else if (lasting && !decode.bad && answer.len && answer.data[0] == SESSION_SCOPES)
                change_covers(sessions, lasting, answer);
        }
    }
    return rc;
}
