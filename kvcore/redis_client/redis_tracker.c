/* Each callback records its event and calls advance(), which decides what to send and when to run next.
 *
 * A server writes the reports of a change before the reply to the change, so the reply to a later PING on the tracking
 * connection follows them. SCAN uses that connection too, which orders its keys with the reports.
 *
 * The connection subscribes to a channel only to get the output buffer limit of a subscriber. Without it, the reports
 * for a stopped client would fill the server's memory, so tracking is not enabled if SUBSCRIBE is rejected.
 */
#include "kvcore/redis_client/redis_tracker.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/log.h"
#include "kvcore/redis_client/redis_text.h"

#include <stdio.h>
#include <stdlib.h>

#define CHANNEL    "__redis__:invalidate"
#define SCAN_COUNT "1000" /* about half a millisecond of the server's time */

enum {
    RETRY_FIRST_MS = 50,
    RETRY_MAX_MS = 1000,
    SCAN_GAP_MS = 1000, /* between background scans */
    PAUSE_FACTOR = 19,  /* a background scan pauses this many times as long as it has occupied the server */
    STALLED_MS = 30000, /* a connection without a reply for this long is replaced */
    NS_PER_MS = 1000000,
    SCAN_COST_NS = NS_PER_MS, /* the estimate of a SCAN's time may rise to this at once */
};

/* The scan of all primaries. Changes are lost in a flush, a SWAPDB or a reconnection.
 *
 *    NEW ──begin──> CATCHING_UP ────end────> CURRENT ──begin──> REFRESHING ──end──> CURRENT
 *                    ^       │ lost             │ lost              │ lost
 *                    │       v                  v                   v
 *                    │    OUTDATED ───end───> STALE              OUTDATED
 *                    └────────begin─────────────┘
 *
 * A reconnection also abandons the scan in progress.
 */
enum scan_state {
    SCAN_NEW,
    SCAN_STALE,       /* no scan runs, and changes have been lost since the last one began */
    SCAN_CURRENT,     /* no scan runs, and none is needed */
    SCAN_CATCHING_UP, /* the scan in progress makes the tracker current */
    SCAN_OUTDATED,    /* changes have been lost during the scan in progress */
    SCAN_REFRESHING,  /* a scan runs while the tracker is current */
};

/* One primary's part of the scan.
 *
 *    DONE ──begin──> DUE <──> SENT ──cursor 0──> DONE
 *                     ^        │ the scan is abandoned
 *                     └─reply─ OBSOLETE
 */
enum page_state { PAGE_DONE, PAGE_DUE, PAGE_SENT, PAGE_OBSOLETE };

/* The connection to one primary. */
struct source {
    struct redis_tracker *tracker;
    struct source *next;
    uint64_t primary;
    uint64_t retry_at_ms, retry_ms;
    uint64_t swap_count; /* how often the server has executed SWAPDB */
    struct source_link {
        struct redis_link *link;
        bool is_ready, is_tracking;
        bool is_pinging, is_polling, has_swap_count;
        enum page_state page;
        char cursor[24];
        uint64_t scan_sent_ns, ping_sent_ns, round_trip_ns, scan_cost_ns;
        uint64_t scan_at_ms;   /* after an error, no SCAN before this time */
        uint64_t pause_end_ms; /* no background SCAN before this time */
        uint64_t poll_at_ms;
    } conn;
};

TAILQ_HEAD(redis_barrier_list, redis_barrier);

struct redis_tracker {
    uv_timer_t timer;
    struct redis_client *client;
    struct redis_tracker_options options;
    struct redis_tracker_handler handler;
    void *user;
    struct buf prefix, pattern;
    struct source *sources;

    bool is_closed, is_paused, has_started, have_primaries_changed;
    bool is_tracking, has_logged_fallback, has_logged_scan_error;
    enum scan_state scan;
    bool has_scanned, wants_rescan;
    bool have_slots_moved; /* since the last scan began */
    uint64_t scan_end_ms, progress_ms;

    /* Barriers are numbered. A scan covers those that began before it, even if changes are lost while it runs.
     * Otherwise repeated flushes, which are reported for any database, could starve them. */
    uint64_t next_id, scan_id, covered_id;
    struct redis_barrier_list waiting, pinging;
    char last_error[ERROR_TEXT_BYTES];
};

#define NOTIFY(tracker, event, ...)                                                                                    \
    do {                                                                                                               \
        if (!(tracker)->is_closed && (tracker)->handler.event)                                                         \
            (tracker)->handler.event((tracker)->user, ##__VA_ARGS__);                                                  \
    } while (0)

static void advance(struct redis_tracker *tracker);

static uint64_t now_ms(const struct redis_tracker *tracker) { return uv_now(tracker->timer.loop); }

static bool is_stale(const struct redis_tracker *tracker)
{
    return tracker->scan != SCAN_CURRENT && tracker->scan != SCAN_REFRESHING;
}

static bool is_scanning(const struct redis_tracker *tracker)
{
    return tracker->scan == SCAN_CATCHING_UP || tracker->scan == SCAN_OUTDATED || tracker->scan == SCAN_REFRESHING;
}

static void on_timer(uv_timer_t *timer) { advance(timer->data); }

static void wake(struct redis_tracker *tracker)
{
    if (!tracker->is_closed)
        uv_timer_start(&tracker->timer, on_timer, 0, 0);
}

/* --- lists of barriers --- */

void redis_barrier_cancel(struct redis_barrier *barrier)
{
    if (barrier->list)
        TAILQ_REMOVE(barrier->list, barrier, entry);
    barrier->list = NULL;
}

static void list_append(struct redis_barrier_list *list, struct redis_barrier *barrier)
{
    redis_barrier_cancel(barrier);
    barrier->list = list;
    TAILQ_INSERT_TAIL(list, barrier, entry);
}

/* Moves the barriers with an id below `end_id` that began before `end_ms`. */
static void list_move(struct redis_barrier_list *to, struct redis_barrier_list *from, uint64_t end_id, uint64_t end_ms)
{
    for (struct redis_barrier *barrier = TAILQ_FIRST(from), *next; barrier; barrier = next) {
        next = TAILQ_NEXT(barrier, entry);
        if (barrier->id < end_id && barrier->begin_ms < end_ms)
            list_append(to, barrier);
    }
}

static void complete_barriers(struct redis_tracker *tracker, struct redis_barrier_list *from, uint64_t end_id,
                              uint64_t end_ms, int error, const char *message)
{
    struct redis_barrier_list done = TAILQ_HEAD_INITIALIZER(done);
    list_move(&done, from, end_id, end_ms);
    for (struct redis_barrier *barrier; (barrier = TAILQ_FIRST(&done));) {
        redis_barrier_cancel(barrier);
        if (!tracker->is_closed)
            barrier->on_done(barrier, error, message);
    }
}

static uint64_t first_uncovered_id(const struct redis_tracker *tracker)
{
    return is_stale(tracker) ? tracker->covered_id : UINT64_MAX;
}

static void notify_start(struct redis_tracker *tracker, int error, const char *message)
{
    if (tracker->has_started)
        return;
    tracker->has_started = true;
    NOTIFY(tracker, on_start, error, message);
}

static void fail_waiting(struct redis_tracker *tracker, int error, const char *message)
{
    notify_start(tracker, error, message);
    complete_barriers(tracker, &tracker->waiting, UINT64_MAX, UINT64_MAX, error, message);
}

/* --- lost changes --- */

static void reset(struct redis_tracker *tracker)
{
    if (tracker->scan == SCAN_NEW || (tracker->options.is_untracked && tracker->has_scanned))
        return;
    tracker->scan = is_scanning(tracker) ? SCAN_OUTDATED : SCAN_STALE;
    NOTIFY(tracker, on_reset);
}

/* The set of tracking connections has changed, so the scan and the PINGs in progress prove nothing. */
static void restart(struct redis_tracker *tracker)
{
    if (is_scanning(tracker))
        tracker->scan = is_stale(tracker) ? SCAN_STALE : SCAN_CURRENT;
    for (struct source *source = tracker->sources; source; source = source->next)
        if (source->conn.page == PAGE_SENT)
            source->conn.page = PAGE_OBSOLETE;
    list_move(&tracker->waiting, &tracker->pinging, UINT64_MAX, UINT64_MAX);
    reset(tracker);
}

/* --- connections --- */

static void disconnect(struct source *source, const char *message)
{
    struct redis_tracker *tracker = source->tracker;
    bool was_ready = source->conn.is_ready;
    snprintf(tracker->last_error, sizeof tracker->last_error, "%s", message);
    redis_link_close(source->conn.link);
    source->conn = (struct source_link){0};
    source->retry_ms = source->retry_ms ? source->retry_ms * 2 : RETRY_FIRST_MS;
    if (source->retry_ms > RETRY_MAX_MS)
        source->retry_ms = RETRY_MAX_MS;
    source->retry_at_ms = now_ms(tracker) + source->retry_ms;
    if (!was_ready)
        return;
    if (!tracker->options.scans_once)
        log_info("lost the connection that follows the keys, so they will be scanned again: %s", tracker->last_error);
    restart(tracker);
}

static bool send_command(struct source *source, struct redis_args command, redis_on_reply *on_reply)
{
    if (redis_link_send(source->conn.link, command, on_reply, source) == 0)
        return true;
    redis_link_abort(source->conn.link, -ENOMEM, "out of memory");
    return false;
}

/* If there is no reply, on_close follows. */
static bool is_lost(const struct redis_reply *reply) { return reply->error && reply->item.type != RESP_TYPE_ERROR; }

static bool is_temporary(const struct redis_reply *reply)
{
    return reply->error == KV_BUSY || reply->error == KV_LOADING;
}

static void finish_setup(struct source *source, const char *fallback_reason)
{
    struct redis_tracker *tracker = source->tracker;
    if (fallback_reason && !tracker->has_logged_fallback && !tracker->options.scans_once)
        log_warning("cannot track changes, so new and deleted keys appear only after the next periodic scan: %s. "
                    "Tracking needs Redis 6 and the ACL rules +subscribe &" CHANNEL " +client|tracking",
                    fallback_reason);
    tracker->has_logged_fallback |= fallback_reason != NULL;
    source->conn.is_ready = true;
    advance(tracker);
}

/* Returns whether a step of the setup has succeeded, and otherwise handles the failure. */
static bool check_setup(struct source *source, const struct redis_reply *reply)
{
    if (is_temporary(reply))
        redis_link_abort(source->conn.link, reply->error, reply->message);
    else if (reply->error && !is_lost(reply))
        finish_setup(source, reply->message);
    return !reply->error;
}

static void on_tracking_reply(void *user, const struct redis_reply *reply)
{
    struct source *source = user;
    if (!check_setup(source, reply))
        return;
    source->conn.is_tracking = true;
    finish_setup(source, NULL);
}

static void on_subscribe_reply(void *user, const struct redis_reply *reply)
{
    struct source *source = user;
    if (!check_setup(source, reply))
        return;
    struct bytes prefix = buf_bytes(&source->tracker->prefix);
    struct redis_args command = REDIS_ARGS(bytes_of("CLIENT"), bytes_of("TRACKING"), bytes_of("ON"), bytes_of("BCAST"),
                                           bytes_of("PREFIX"), prefix);
    command.count -= prefix.len ? 0 : 2;
    send_command(source, command, on_tracking_reply);
}

static void on_ready(void *user)
{
    struct source *source = user;
    if (source->tracker->options.is_untracked)
        finish_setup(source, NULL);
    else if (!redis_link_info(source->conn.link)->has_resp3)
        finish_setup(source, "the server rejects HELLO 3");
    else
        send_command(source, REDIS_ARGS(bytes_of("SUBSCRIBE"), bytes_of(CHANNEL)), on_subscribe_reply);
}

static bool has_prefix(const struct redis_tracker *tracker, struct bytes key)
{
    return key.len >= tracker->prefix.len &&
           bytes_equal(bytes_make(key.data, tracker->prefix.len), buf_bytes(&tracker->prefix));
}

static void on_push(void *user, const struct redis_reply *push)
{
    struct source *source = user;
    struct redis_tracker *tracker = source->tracker;
    struct bytes rest = push->elements;
    struct resp_item item;
    if (!resp_reply_next(&rest, &item) || !bytes_equal(item.text, bytes_of("invalidate")))
        return;
    /* A flush is reported as a null. So is a replica's full synchronization, which then loads keys without reports.
     * Any other report that cannot be read also leaves the changed keys unknown. */
    bool has_keys = resp_reply_next(&rest, &item);
    if (has_keys && item.type == RESP_TYPE_NULL && tracker->handler.on_flush &&
        !redis_link_info(source->conn.link)->is_replica) {
        NOTIFY(tracker, on_flush);
        return;
    }
    bool is_readable = has_keys && (item.type == RESP_TYPE_ARRAY || item.type == RESP_TYPE_SET);
    while (is_readable && resp_reply_next(&rest, &item)) {
        is_readable = item.type == RESP_TYPE_BULK;
        if (is_readable && has_prefix(tracker, item.text))
            NOTIFY(tracker, on_change, item.text);
    }
    if (!is_readable) {
        reset(tracker);
        wake(tracker);
    }
}

static void on_close(void *user, int error, const char *message)
{
    struct source *source = user;
    struct redis_tracker *tracker = source->tracker;
    source->conn.link = NULL;
    disconnect(source, message);
    if (redis_error_is_permanent(error) || error == -EPROTO)
        fail_waiting(tracker, error, message);
    advance(tracker);
}

static void connect_source(struct source *source)
{
    static const struct redis_link_handler handler = {on_ready, on_push, on_close};
    int rc = redis_client_connect(source->tracker->client, source->primary, &handler, source, &source->conn.link);
    if (rc < 0)
        disconnect(source, rc == -ENOMEM ? "out of memory" : "the server is no longer a primary");
}

static void on_primaries_change(void *user)
{
    struct redis_tracker *tracker = user;
    tracker->have_primaries_changed = true;
    /* MIGRATE reports each key on both primaries, but a server that moves a whole slot at once need not. */
    tracker->have_slots_moved = tracker->wants_rescan = true;
    wake(tracker);
}

static bool has_source(const struct redis_tracker *tracker, uint64_t primary)
{
    const struct source *source = tracker->sources;
    while (source && source->primary != primary)
        source = source->next;
    return source != NULL;
}

/* Keeps one source for each primary. If memory runs out, have_primaries_changed stays set. */
static void update_sources(struct redis_tracker *tracker)
{
    const struct redis_primary *primaries;
    size_t count = redis_client_primaries(tracker->client, &primaries);
    bool has_changed = false;
    tracker->have_primaries_changed = false;
    for (struct source **at = &tracker->sources, *source; (source = *at);) {
        size_t i = 0;
        while (i < count && primaries[i].id != source->primary)
            i++;
        if (i < count) {
            at = &source->next;
            continue;
        }
        *at = source->next;
        redis_link_close(source->conn.link);
        free(source);
        has_changed = true;
    }
    for (size_t i = 0; i < count; i++) {
        if (has_source(tracker, primaries[i].id))
            continue;
        struct source *source = malloc(sizeof *source);
        has_changed = true;
        tracker->have_primaries_changed |= !source;
        if (!source)
            break;
        *source = (struct source){.tracker = tracker, .next = tracker->sources, .primary = primaries[i].id};
        tracker->sources = source;
    }
    if (has_changed)
        restart(tracker);
}

/* --- polling --- */

static void on_poll_reply(void *user, const struct redis_reply *reply)
{
    struct source *source = user;
    if (is_lost(reply))
        return;
    source->conn.is_polling = false;
    source->conn.poll_at_ms = now_ms(source->tracker) + REDIS_POLL_MS;
    if (reply->error && !is_temporary(reply))
        source->swap_count = UINT64_MAX;
    if (reply->item.type == RESP_TYPE_BULK) {
        uint64_t count = redis_find_number(reply->item.text, "cmdstat_swapdb:calls=");
        bool has_swapped = source->conn.has_swap_count && count != source->swap_count;
        source->swap_count = count;
        source->conn.has_swap_count = true;
        if (has_swapped)
            reset(source->tracker);
    }
    advance(source->tracker);
}

/* Tracking does not report SWAPDB, but the server counts its calls. Where that is of no use or INFO has been rejected,
 * PING still detects a dead connection. */
static void poll_source(struct source *source)
{
    bool reads_info = source->conn.is_tracking && source->swap_count != UINT64_MAX &&
                      !source->tracker->options.scans_once && !redis_client_is_cluster(source->tracker->client);
    source->conn.is_polling = send_command(
        source, reads_info ? REDIS_ARGS(bytes_of("INFO"), bytes_of("commandstats")) : REDIS_ARGS(bytes_of("PING")),
        on_poll_reply);
}

/* --- scans --- */

/* Checks a whole reply to SCAN before any of it is used. */
static bool parse_scan_reply(const struct redis_reply *reply, struct bytes *ret_cursor, struct bytes *ret_keys)
{
    struct bytes rest = reply->elements;
    struct resp_item cursor, item;
    if (reply->item.type != RESP_TYPE_ARRAY || reply->item.count != 2 || !resp_reply_next(&rest, &cursor) ||
        cursor.type != RESP_TYPE_BULK || cursor.text.len == 0 || !resp_reply_next(&rest, &item) ||
        item.type != RESP_TYPE_ARRAY)
        return false;
    *ret_cursor = cursor.text;
    *ret_keys = rest;
    while (resp_reply_next(&rest, &item))
        if (item.type != RESP_TYPE_BULK)
            return false;
    return true;
}

static void reject_scan(struct source *source, int error, const char *reason)
{
    struct redis_tracker *tracker = source->tracker;
    char message[ERROR_TEXT_BYTES + 32];
    snprintf(message, sizeof message, "cannot list the keys with SCAN: %s", reason);
    if (tracker->has_started && !tracker->has_logged_scan_error)
        log_error("%s", message);
    tracker->has_logged_scan_error = true;
    source->conn.scan_at_ms = now_ms(tracker) + RETRY_MAX_MS;
    if (tracker->scan == SCAN_REFRESHING && !tracker->is_tracking)
        tracker->scan = SCAN_CATCHING_UP;
    if (is_stale(tracker))
        fail_waiting(tracker, error, message);
}

/* Estimates the server's time for a SCAN. The shortest PING is the network's share of the elapsed time, up to half of
 * it. The estimate rises only slowly, because most delays are waits for other clients, and a scan that paused for those
 * would hardly advance beside a busy writer. */
static void pause_scan(struct source *source)
{
    struct source_link *conn = &source->conn;
    uint64_t cost_ns = uv_hrtime() - conn->scan_sent_ns;
    uint64_t limit_ns = conn->scan_cost_ns + conn->scan_cost_ns / 16;
    cost_ns -= conn->round_trip_ns < cost_ns / 2 ? conn->round_trip_ns : cost_ns / 2;
    if (limit_ns < SCAN_COST_NS)
        limit_ns = SCAN_COST_NS;
    conn->scan_cost_ns = cost_ns < limit_ns ? cost_ns : limit_ns;
    conn->pause_end_ms = now_ms(source->tracker) + conn->scan_cost_ns * PAUSE_FACTOR / NS_PER_MS + 1;
}

static void on_scan_reply(void *user, const struct redis_reply *reply)
{
    struct source *source = user;
    struct source_link *conn = &source->conn;
    struct redis_tracker *tracker = source->tracker;
    struct bytes cursor, keys;
    if (is_lost(reply))
        return;
    pause_scan(source);
    bool is_obsolete = conn->page == PAGE_OBSOLETE;
    conn->page = PAGE_DUE;
    if (is_obsolete) {
        /* the next scan has its own cursor */
    } else if (is_temporary(reply)) {
        snprintf(tracker->last_error, sizeof tracker->last_error, "%s", reply->message);
        conn->scan_at_ms = now_ms(tracker) + RETRY_FIRST_MS;
    } else if (reply->error) {
        reject_scan(source, reply->error, reply->message);
    } else if (!parse_scan_reply(reply, &cursor, &keys) || cursor.len >= sizeof conn->cursor) {
        reject_scan(source, -EPROTO, "the reply is not a cursor and a list of keys");
    } else {
        snprintf(conn->cursor, sizeof conn->cursor, "%.*s", (int)cursor.len, cursor.data);
        conn->page = strcmp(conn->cursor, "0") == 0 ? PAGE_DONE : PAGE_DUE;
        source->retry_ms = 0;
        tracker->has_logged_scan_error = false;
        if (is_stale(tracker))
            tracker->progress_ms = now_ms(tracker);
        notify_start(tracker, 0, "");
        for (struct resp_item key; resp_reply_next(&keys, &key);)
            if (has_prefix(tracker, key.text))
                NOTIFY(tracker, on_key, key.text);
    }
    advance(tracker);
}

static void send_scan(struct source *source)
{
    struct bytes pattern = buf_bytes(&source->tracker->pattern);
    struct redis_args command = REDIS_ARGS(bytes_of("SCAN"), bytes_of(source->conn.cursor), bytes_of("COUNT"),
                                           bytes_of(SCAN_COUNT), bytes_of("MATCH"), pattern);
    command.count -= source->tracker->prefix.len ? 0 : 2;
    source->conn.scan_sent_ns = uv_hrtime();
    source->conn.page = send_command(source, command, on_scan_reply) ? PAGE_SENT : PAGE_DUE;
}

static void begin_scan(struct redis_tracker *tracker)
{
    tracker->scan = is_stale(tracker) ? SCAN_CATCHING_UP : SCAN_REFRESHING;
    tracker->is_tracking = true;
    tracker->have_slots_moved = tracker->wants_rescan = false;
    tracker->scan_id = tracker->next_id;
    for (struct source *source = tracker->sources; source; source = source->next) {
        tracker->is_tracking &= source->conn.is_tracking;
        if (source->conn.page == PAGE_DONE)
            source->conn.page = PAGE_DUE;
        strcpy(source->conn.cursor, "0");
    }
    NOTIFY(tracker, on_scan_begin);
}

static void end_scan(struct redis_tracker *tracker)
{
    tracker->scan = tracker->scan == SCAN_OUTDATED ? SCAN_STALE : SCAN_CURRENT;
    tracker->has_scanned = true;
    tracker->last_error[0] = '\0';
    tracker->covered_id = tracker->scan_id;
    tracker->scan_end_ms = now_ms(tracker);
    NOTIFY(tracker, on_scan_end, !tracker->have_slots_moved);
}

/* Returns whether `at_ms` has come, and otherwise lowers *wake_ms to it. */
static bool is_due(const struct redis_tracker *tracker, uint64_t at_ms, uint64_t *wake_ms)
{
    if (at_ms > now_ms(tracker) && at_ms < *wake_ms)
        *wake_ms = at_ms;
    return at_ms <= now_ms(tracker);
}

static bool is_scan_urgent(const struct redis_tracker *tracker)
{
    return is_stale(tracker) && (!tracker->has_scanned || !TAILQ_EMPTY(&tracker->waiting));
}

static uint64_t next_scan_ms(const struct redis_tracker *tracker)
{
    if (is_scan_urgent(tracker))
        return 0;
    if (tracker->options.scans_once)
        return UINT64_MAX;
    if (is_stale(tracker) || tracker->wants_rescan || !tracker->is_tracking)
        return tracker->scan_end_ms + SCAN_GAP_MS;
    return tracker->options.rescan_ms ? tracker->scan_end_ms + tracker->options.rescan_ms : UINT64_MAX;
}

static void advance_scan(struct redis_tracker *tracker, uint64_t *wake_ms)
{
    if (!is_scanning(tracker) && !tracker->is_paused && is_due(tracker, next_scan_ms(tracker), wake_ms))
        begin_scan(tracker);
    if (!is_scanning(tracker))
        return;
    bool is_done = true;
    for (struct source *source = tracker->sources; source && !tracker->is_closed; source = source->next) {
        const struct source_link *conn = &source->conn;
        is_done &= conn->page == PAGE_DONE;
        if (conn->page == PAGE_DUE && !tracker->is_paused && is_due(tracker, conn->scan_at_ms, wake_ms) &&
            (is_scan_urgent(tracker) || is_due(tracker, conn->pause_end_ms, wake_ms)))
            send_scan(source);
    }
    if (is_done) {
        end_scan(tracker);
        *wake_ms = 0;
    }
}

/* --- barriers --- */

static bool is_pinging(const struct redis_tracker *tracker)
{
    const struct source *source = tracker->sources;
    while (source && !source->conn.is_pinging)
        source = source->next;
    return source != NULL;
}

/* An error reply follows the earlier reports just as PONG does. */
static void on_ping_reply(void *user, const struct redis_reply *reply)
{
    struct source *source = user;
    struct redis_tracker *tracker = source->tracker;
    if (is_lost(reply))
        return;
    source->conn.is_pinging = false;
    uint64_t elapsed_ns = uv_hrtime() - source->conn.ping_sent_ns;
    if (!source->conn.round_trip_ns || elapsed_ns < source->conn.round_trip_ns)
        source->conn.round_trip_ns = elapsed_ns;
    if (!is_pinging(tracker)) {
        complete_barriers(tracker, &tracker->pinging, first_uncovered_id(tracker), UINT64_MAX, 0, "");
        list_move(&tracker->waiting, &tracker->pinging, UINT64_MAX, UINT64_MAX);
    }
    advance(tracker);
}

static void send_pings(struct redis_tracker *tracker)
{
    list_move(&tracker->pinging, &tracker->waiting, first_uncovered_id(tracker), UINT64_MAX);
    if (TAILQ_EMPTY(&tracker->pinging))
        return;
    for (struct source *source = tracker->sources; source; source = source->next) {
        source->conn.is_pinging = true; /* if sending fails, until the link closes */
        source->conn.ping_sent_ns = uv_hrtime();
        send_command(source, REDIS_ARGS(bytes_of("PING")), on_ping_reply);
    }
}

static void expire_barriers(struct redis_tracker *tracker)
{
    uint64_t now = now_ms(tracker), timeout_ms = tracker->options.timeout_ms;
    if (tracker->is_paused && is_stale(tracker))
        tracker->progress_ms = now;
    if (!timeout_ms || now - tracker->progress_ms < timeout_ms)
        return;
    if (tracker->has_started && TAILQ_EMPTY(&tracker->waiting) && TAILQ_EMPTY(&tracker->pinging))
        return;
    char message[ERROR_TEXT_BYTES + 64];
    snprintf(message, sizeof message, "timed out waiting for the list of keys: %s",
             tracker->last_error[0] ? tracker->last_error : "a primary does not reply");
    notify_start(tracker, -ETIMEDOUT, message);
    complete_barriers(tracker, &tracker->waiting, UINT64_MAX, now - timeout_ms, -ETIMEDOUT, message);
    complete_barriers(tracker, &tracker->pinging, UINT64_MAX, now - timeout_ms, -ETIMEDOUT, message);
}

static void advance(struct redis_tracker *tracker)
{
    uint64_t wake_ms = now_ms(tracker) + REDIS_POLL_MS;
    if (!tracker->is_closed && tracker->have_primaries_changed)
        update_sources(tracker);
    bool is_ready = tracker->sources && !tracker->have_primaries_changed;
    for (struct source *source = tracker->sources; source && !tracker->is_closed; source = source->next) {
        const struct source_link *conn = &source->conn;
        if (!conn->link && is_due(tracker, source->retry_at_ms, &wake_ms))
            connect_source(source);
        else if (conn->link && redis_link_stalled_ms(conn->link) > STALLED_MS)
            redis_link_abort(conn->link, -ETIMEDOUT, "the server does not reply");
        else if (conn->is_ready && !conn->is_polling && is_due(tracker, conn->poll_at_ms, &wake_ms))
            poll_source(source);
        is_ready &= conn->is_ready;
    }
    if (is_ready && !tracker->is_closed && !is_pinging(tracker))
        send_pings(tracker);
    if (is_ready && !tracker->is_closed)
        advance_scan(tracker, &wake_ms);
    if (tracker->is_closed)
        return;
    uv_timer_start(&tracker->timer, on_timer, wake_ms > now_ms(tracker) ? wake_ms - now_ms(tracker) : 0, 0);
    expire_barriers(tracker);
}

/* --- the interface --- */

static int build_pattern(struct buf *pattern, struct bytes prefix)
{
    if (buf_reserve(pattern, 2 * prefix.len + 1) < 0)
        return -ENOMEM;
    for (size_t i = 0; i < prefix.len; i++) {
        if (memchr("*?[]\\", prefix.data[i], 5))
            pattern->data[pattern->len++] = '\\';
        pattern->data[pattern->len++] = prefix.data[i];
    }
    pattern->data[pattern->len++] = '*';
    return 0;
}

static void destroy(struct redis_tracker *tracker)
{
    for (struct source *source; (source = tracker->sources); free(source))
        tracker->sources = source->next;
    buf_close(&tracker->prefix);
    buf_close(&tracker->pattern);
    free(tracker);
}

int redis_tracker_new(uv_loop_t *loop, struct redis_client *client, const struct redis_tracker_options *options,
                      const struct redis_tracker_handler *handler, void *user, struct redis_tracker **ret_tracker)
{
    struct redis_tracker *tracker = malloc(sizeof *tracker);
    if (!tracker)
        return -ENOMEM;
    *tracker = (struct redis_tracker){.client = client, .options = *options, .handler = *handler, .user = user};
    if (buf_append(&tracker->prefix, options->prefix.data, options->prefix.len) < 0 ||
        build_pattern(&tracker->pattern, options->prefix) < 0) {
        destroy(tracker);
        return -ENOMEM;
    }
    TAILQ_INIT(&tracker->waiting);
    TAILQ_INIT(&tracker->pinging);
    uv_timer_init(loop, &tracker->timer);
    tracker->timer.data = tracker;
    tracker->progress_ms = now_ms(tracker);
    redis_client_watch_primaries(client, on_primaries_change, tracker);
    on_primaries_change(tracker);
    *ret_tracker = tracker;
    return 0;
}

static void on_timer_closed(uv_handle_t *timer) { destroy(timer->data); }

void redis_tracker_free(struct redis_tracker *tracker)
{
    if (!tracker)
        return;
    tracker->is_closed = true;
    redis_client_watch_primaries(tracker->client, NULL, NULL);
    for (struct source *source = tracker->sources; source; source = source->next)
        redis_link_close(source->conn.link);
    complete_barriers(tracker, &tracker->waiting, UINT64_MAX, UINT64_MAX, -ECANCELED, "");
    complete_barriers(tracker, &tracker->pinging, UINT64_MAX, UINT64_MAX, -ECANCELED, "");
    uv_close((uv_handle_t *)&tracker->timer, on_timer_closed);
}

bool redis_tracker_is_tracking(const struct redis_tracker *tracker) { return tracker->is_tracking; }

bool redis_tracker_is_current(const struct redis_tracker *tracker) { return !is_stale(tracker); }

void redis_tracker_pause(struct redis_tracker *tracker, bool is_paused)
{
    if (tracker->is_paused && !is_paused)
        wake(tracker);
    tracker->is_paused = is_paused;
}

void redis_tracker_rescan(struct redis_tracker *tracker)
{
    if (!tracker->wants_rescan)
        wake(tracker);
    tracker->wants_rescan = true;
}

void redis_tracker_barrier(struct redis_tracker *tracker, struct redis_barrier *barrier)
{
    barrier->id = tracker->next_id++;
    barrier->begin_ms = now_ms(tracker);
    list_append(&tracker->waiting, barrier);
    wake(tracker);
}
