#include "replica/sync/primary_link.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "kvcore/persist/recovery/cut.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    FOLLOW_ID = 1,
    PROGRESS_MS = 2000,
    FOLLOW_TIMEOUT_MS = 1000, /* a primary that is followed sends heartbeats */
    SYNC_TIMEOUT_MS = 30000,  /* it may have to make a snapshot first */
};

static struct upstream *upstream_of(struct primary_conn *uplink) { return uplink->owner; }

/* Breaks the connection, unless the owner has closed it meanwhile. */
__attribute__((format(printf, 3, 4))) static void part(struct upstream *upstream, int code, const char *format, ...)
{
    char why[ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(why, sizeof why, format, args);
    va_end(args);
    if (!upstream->closing && primary_conn_is_up(&upstream->uplink))
        primary_conn_break(&upstream->uplink, code, "%s", why);
}

/* Keeps the reason for `kv replicas`, and logs it once. */
__attribute__((format(printf, 2, 3))) static void explain(struct upstream *upstream, const char *format, ...)
{
    char why[sizeof upstream->why];
    va_list args;
    va_start(args, format);
    vsnprintf(why, sizeof why, format, args);
    va_end(args);
    if (strcmp(why, upstream->why) == 0)
        return;
    memcpy(upstream->why, why, sizeof why);
    if (why[0])
        log_warning("this replica does not follow: %s", why);
}

void upstream_give_up(struct upstream *upstream, int code, const char *why)
{
    explain(upstream, "%s: %s", why, error_text(code));
    part(upstream, code, "%s", why);
}

static void finish_close(struct upstream *upstream)
{
    if (!upstream->closing || upstream->open || upstream->state == UPSTREAM_LOADS)
        return;
    copy_drop(upstream->copy);
    upstream->copy = NULL;
    upstream->on_closed(upstream);
}

/* --- loading anew ------------------------------------------------------------------------------------------------- */

static int prepare_cut(void *user, struct disk *disk, struct errmsg *errmsg)
{
    struct upstream *upstream = user;
    int rc = log_cut(disk, upstream->cut, errmsg);
    upstream->needs_copy = rc == -ENODATA;
    return upstream->needs_copy ? 0 : rc;
}

static int prepare_copy(void *user, struct disk *disk, struct errmsg *errmsg)
{
    (void)user;
    return copy_install(disk, errmsg);
}

static void on_reloaded(void *user, int rc, const char *why, bool copied)
{
    struct upstream *upstream = user;
    upstream->state = UPSTREAM_SEEKS;
    if (rc < 0)
        log_error("the store could not be loaded again: %s", why);
    else
        upstream->events->on_reload(upstream, true, copied);
    part(upstream, -ECANCELED, "the store was loaded again");
    finish_close(upstream); /* last: the owner may free it */
}

static void on_cut(void *user, int rc, const char *why) { on_reloaded(user, rc, why, false); }
static void on_copied(void *user, int rc, const char *why) { on_reloaded(user, rc, why, true); }

static void reload(struct upstream *upstream, bool copied)
{
    upstream->needs_copy = false;
    upstream->state = UPSTREAM_LOADS;
    upstream->events->on_reload(upstream, false, copied);
    engine_reload(upstream->engine, copied ? prepare_copy : prepare_cut, copied ? on_copied : on_cut, upstream);
}

/* --- what the primary says ---------------------------------------------------------------------------------------- */

static void on_welcome(struct upstream *upstream, const struct message *message)
{
    struct kv_reply reply;
    struct welcome welcome;
    int rc = message->type == MESSAGE_RESPONSE && message->id == FOLLOW_ID
                 ? decode_result(upstream->uplink.group.decoder, KV_OP_FOLLOW, 0, &reply)
                 : -EPROTO;
    if (rc == 0 && reply.error) {
        explain(upstream, "%s", reply.text);
        part(upstream, reply.error, "%s", reply.text);
        return;
    }
    if (rc == 0)
        rc = welcome_decode(kv_reply_bytes(&reply), &welcome);
    if (rc < 0) {
        explain(upstream, "the primary's answer is of another version; replicas are upgraded before their primary");
        part(upstream, rc, "its answer to `follow` is not valid");
        return;
    }
    const char *refusal = upstream->events->on_welcome(upstream, &welcome);
    if (upstream->closing)
        return;
    if (refusal) {
        explain(upstream, "%s", refusal);
        part(upstream, -ECANCELED, "it is not to be followed");
        return;
    }
    upstream->received = upstream->copied = 0;
    upstream->ack = (struct ack){0};
    upstream->skipped = false;
    if (welcome.start == WELCOME_CUTS) {
        upstream->cut = (struct log_end){welcome.common.epoch, welcome.common.index};
        reload(upstream, false);
        return;
    }
    upstream->state = UPSTREAM_FOLLOWS;
    if (welcome.start == WELCOME_GOES_ON)
        return;
    upstream->state = UPSTREAM_COPIES;
    upstream->copy_bytes = welcome.copy_bytes;
    upstream->told_ms = clock_now_ms();
    rc = copy_begin(upstream->engine->disk, welcome.common.index, welcome.copy_bytes, &upstream->copy);
    if (rc < 0) {
        explain(upstream, "there is no room for a copy of the store (%llu bytes): %s",
                (unsigned long long)welcome.copy_bytes, error_text(rc));
        part(upstream, rc, "no room for a copy");
    }
}

/* Says in the log how much of the copy is there, at most every PROGRESS_MS. */
static void tell_progress(struct upstream *upstream)
{
    int64_t now_ms = clock_now_ms();
    if (now_ms - upstream->told_ms < PROGRESS_MS)
        return;
    upstream->told_ms = now_ms;
    log_info("copied %llu %% of %llu bytes", (unsigned long long)(upstream->copied * 100 / upstream->copy_bytes),
             (unsigned long long)upstream->copy_bytes);
}

static void take_copy(struct upstream *upstream, const struct fed *fed)
{
    int rc = upstream->state == UPSTREAM_COPIES && fed->copy_offset == upstream->copied
                 ? copy_write(upstream->copy, fed->copy)
                 : -EPROTO;
    upstream->copied += fed->copy.len;
    tell_progress(upstream);
    if (rc == 0 && upstream->copied < upstream->copy_bytes)
        return;
    if (rc == 0)
        rc = copy_end(upstream->copy);
    else
        copy_drop(upstream->copy);
    upstream->copy = NULL;
    if (rc == 0) {
        reload(upstream, true);
        return;
    }
    explain(upstream, "the copy of the store could not be kept: %s", error_text(rc));
    part(upstream, rc, "the copy could not be kept");
}

static void acknowledge(struct upstream *upstream, const struct ack *ack)
{
    struct buf bytes = {0};
    struct conn *conn = primary_conn_socket(&upstream->uplink);
    struct kv_request request = {.op = KV_OP_FEED};
    int rc = ack_encode(&bytes, ack);
    request.value = buf_bytes(&bytes);
    if (rc == 0)
        rc = encode_notification(&conn->out, &request);
    buf_close(&bytes);
    if (rc < 0)
        part(upstream, rc, "out of memory");
    else
        conn_flush_soon(conn);
}

void upstream_synced(struct upstream *upstream, uint64_t synced)
{
    if (upstream->state != UPSTREAM_FOLLOWS || !primary_conn_is_up(&upstream->uplink) ||
        synced <= upstream->ack.synced || upstream->to_sync <= upstream->ack.synced)
        return;
    upstream->ack.synced = synced;
    acknowledge(upstream, &upstream->ack);
}

void upstream_report_progress(struct upstream *upstream, int64_t beat_ms)
{
    struct buf bytes = {0};
    if (upstream->state != UPSTREAM_FOLLOWS || !primary_conn_is_up(&upstream->uplink) || !beat_ms)
        return;
    struct conn *conn = primary_conn_socket(&upstream->uplink);
    upstream->ack.partial_bytes++;
    struct ack ack = upstream->ack;
    ack.beat_ms = beat_ms;
    /* Errors are ignored: the caller is in the middle of an operation, and the next acknowledgement will fail too. */
    if (ack.epoch && ack_encode(&bytes, &ack) == 0 &&
        encode_notification(&conn->out, &(struct kv_request){.op = KV_OP_FEED, .value = buf_bytes(&bytes)}) == 0)
        conn_flush(conn);
    buf_close(&bytes);
}

void upstream_tick(struct upstream *upstream, const struct shard_times *times)
{
    int64_t timeout_ms =
        shard_scale_ms(times, upstream->state == UPSTREAM_FOLLOWS ? FOLLOW_TIMEOUT_MS : SYNC_TIMEOUT_MS);
    if (upstream->state == UPSTREAM_LOADS || !primary_conn_is_up(&upstream->uplink))
        return;
    uint64_t bytes_in = primary_conn_socket(&upstream->uplink)->bytes_in;
    if (bytes_in != upstream->bytes_in)
        upstream->silent_ticks = 0;
    upstream->bytes_in = bytes_in;
    if (++upstream->silent_ticks > timeout_ms / SHARD_TICK_MS)
        part(upstream, -ETIMEDOUT, "it is silent");
}

static void on_message(struct primary_conn *uplink, const struct message *message)
{
    struct upstream *upstream = upstream_of(uplink);
    struct fed fed;
    struct ack ack = {0};
    if (upstream->state == UPSTREAM_LOADS)
        return;
    if (upstream->state == UPSTREAM_SEEKS) {
        on_welcome(upstream, message);
        return;
    }
    if (message->type != MESSAGE_NOTIFICATION || message->error || message->request.op != KV_OP_FEED ||
        fed_decode(message->request.value, &fed) < 0) {
        primary_conn_break(uplink, -EPROTO, "it sent what is no record");
        return;
    }
    if (upstream->skipped && fed.epoch >= upstream->ack.promised) {
        part(upstream, -ECANCELED,
             "it has a new epoch, and is asked again for the records of the one that was refused");
        return;
    }
    upstream->received += fed.records.len + fed.part.len + fed.copy.len;
    upstream->events->on_fed(upstream, &fed, &ack);
    upstream->skipped |= (fed.records.len || fed.part.len) && ack.promised > fed.epoch;
    ack.received = upstream->received;
    ack.partial_bytes = ack.matched == upstream->ack.matched ? upstream->ack.partial_bytes + fed.part.len : 0;
    bool keeps_up = fed.records.len || fed.copy.len || ack.matched >= fed.end; /* a heartbeat alone shows nothing */
    upstream->ack = ack;
    upstream->to_sync = fed.to_sync;
    if (primary_conn_is_up(uplink)) {
        if (keeps_up) { /* a replica that cannot write records must back off */
            primary_conn_reset_backoff(uplink);
            upstream->why[0] = '\0';
        }
        acknowledge(upstream, &ack);
    }
    if (primary_conn_is_up(uplink) && fed.copy.len)
        take_copy(upstream, &fed);
}

/* --- the connection ----------------------------------------------------------------------------------------------- */

static void on_up(struct primary_conn *uplink)
{
    struct upstream *upstream = upstream_of(uplink);
    struct joining joining = {0};
    struct buf bytes = {0};
    struct kv_request request = {.op = KV_OP_FOLLOW};
    upstream->silent_ticks = 0;
    if (upstream->state == UPSTREAM_LOADS)
        return;
    upstream->events->introduce(upstream, &joining);
    joining.accepts_parts = true;
    if (upstream->needs_copy || engine_is_spoilt(upstream->engine))
        joining.tail = (struct log_position){0}; /* a copy is for those without a record */
    int rc = joining_encode(&bytes, &joining);
    request.value = buf_bytes(&bytes);
    if (rc == 0)
        rc = encode_request(&primary_conn_socket(uplink)->out, FOLLOW_ID, &request);
    buf_close(&bytes);
    if (rc < 0)
        primary_conn_break(uplink, rc, "out of memory");
    else
        conn_flush_soon(primary_conn_socket(uplink));
}

static void on_down(struct primary_conn *uplink, int code, bool was_up, bool refused)
{
    struct upstream *upstream = upstream_of(uplink);
    (void)code;
    (void)refused;
    if (!was_up && upstream->state == UPSTREAM_SEEKS)
        explain(upstream, "%s", uplink->last_error);
    if (upstream->state != UPSTREAM_LOADS)
        upstream->state = UPSTREAM_SEEKS;
    copy_drop(upstream->copy);
    upstream->copy = NULL;
}

static void on_uplink_closed(struct primary_conn *uplink)
{
    struct upstream *upstream = upstream_of(uplink);
    upstream->open = false;
    finish_close(upstream);
}

static const struct primary_conn_events uplink_events = {
    .on_up = on_up, .on_message = on_message, .on_down = on_down, .on_closed = on_uplink_closed};

int upstream_open(struct upstream *upstream, uv_loop_t *loop, struct engine *engine, const char *addresses, bool any,
                  const struct login *login, const struct upstream_events *events, void *owner, struct errmsg *errmsg)
{
    struct address address;
    *upstream = (struct upstream){.engine = engine, .events = events, .owner = owner};
    int rc = address_parse(addresses, &address, errmsg);
    address.login = *login;
    if (rc == 0 && login->tls)
        address_make_secure(&address);
    if (rc == 0)
        rc = primary_conn_start(&upstream->uplink, loop, &address, "kvcored", &uplink_events, upstream);
    upstream->open = rc == 0;
    upstream->uplink.checks_store = address.other_count > 0; /* a member, whose shard the primary checks */
    upstream->uplink.while_waiting = true;                   /* it may wait for this very replica */
    if (rc == 0 && any)
        upstream->uplink.mode = CONNECT_ANY_NODE;
    return rc;
}

void upstream_close(struct upstream *upstream, void (*on_closed)(struct upstream *upstream))
{
    upstream->closing = true;
    upstream->on_closed = on_closed;
    if (upstream->open)
        primary_conn_close(&upstream->uplink);
    else
        finish_close(upstream);
}
