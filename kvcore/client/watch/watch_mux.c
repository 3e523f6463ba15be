/* A WATCHER is a place with one LEG for each of its parts.
 *
 *   watcher   asked ──answer──> lingering ──the next request──> asked ...
 *               └─ error, cancel ──┴─ time is up ──> ended: its legs are withdrawn
 *
 *   leg       IDLE ──submit──> ASKING ──reply──> HOLDING ──all rows are passed──> IDLE
 *
 * All work is done when the watcher's timer fires. So no callback fires inside a submit, and the answers that arrive in
 * one turn of the loop leave together.
 */
#include "kvcore/client/watch/watch_mux.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/watch/recent_cursors.h"
#include "kvcore/client/watch/watch_cursor.h"
#include "kvcore/rpc/reply_copy.h"

#include <inttypes.h>
#include <stdlib.h>

enum {
    RETRY_MS = 20,
    /* A new watcher waits so long for all shards. Else the nearest of several busy ones would always be alone in its
     * answer. */
    GATHER_MS = 5,
    MAP_WAIT_MS = 5000, /* for a map that a shard has said to exist, before a watcher begins */
};

enum leg_state { LEG_IDLE, LEG_ASKING, LEG_HOLDING };

struct leg {
    struct kv_call call;     /* first */
    struct watcher *watcher; /* NULL: the leg is withdrawn, and freed by its reply */
    enum leg_state state;
    struct reply_copy answer;
    size_t at;          /* in the answer: the first row that is not passed */
    uint64_t resume_ms; /* IDLE: not to be asked before this time */
};

struct watcher {
    uv_timer_t timer; /* first */
    TAILQ_ENTRY(watcher) list;
    struct watchers *watchers;
    struct kv_call *call; /* NULL: the watcher lingers */
    int ending;           /* the error with which the call is to end */
    struct kv_request request;
    struct buf keys; /* the request's refs, then their text */
    struct watch_place place;
    struct leg **legs; /* by the position of their part */
    size_t leg_count;
    size_t turn; /* the leg that comes first in the next answer */
    uint64_t began_ms, answered_ms;
    uint64_t wanted_map; /* not 0: the watcher begins anew once the map has this version */
    bool is_stale;       /* the place does not fit the map */
    bool has_news;       /* the place is not the one that the caller has named */
    struct buf rows;
    struct buf cursor;       /* as the last answer had it, ... */
    uint64_t index, history; /* ... and these two */
};

TAILQ_HEAD(watcher_list, watcher);

struct watchers {
    struct backend backend; /* first */
    uv_loop_t *loop;
    struct router *router;
    struct watcher_list asked, lingering;
    struct recent_cursors recent;
    struct kv_reply refusal;
    uv_timer_t closer;
    size_t open; /* the closer and the watchers */
    void (*on_closed)(void *user);
    void *on_closed_user;
};

static void on_timer(uv_timer_t *timer);

static void release(struct watchers *watchers)
{
    if (--watchers->open)
        return;
    void (*on_closed)(void *user) = watchers->on_closed;
    void *user = watchers->on_closed_user;
    recent_cursors_close(&watchers->recent);
    free(watchers);
    on_closed(user);
}

static uint64_t now_ms(const struct watcher *watcher) { return uv_now(watcher->watchers->loop); }

static void wake_in(struct watcher *watcher, uint64_t ms) { uv_timer_start(&watcher->timer, on_timer, ms, 0); }

static const struct slot_map *map_of(const struct watchers *watchers) { return router_map(watchers->router); }

/* --- legs ------------------------------------------------------------------------------------------------------- */

static void leg_free(struct leg *leg)
{
    reply_copy_close(&leg->answer);
    free(leg);
}

static void leg_hold(struct leg *leg, const struct kv_reply *reply)
{
    reply_copy_set(&leg->answer, reply);
    leg->state = LEG_HOLDING;
    leg->at = 0;
    if (leg->watcher->call)
        wake_in(leg->watcher, 0);
}

static void on_leg_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct leg *leg = (struct leg *)call;
    if (leg->watcher)
        leg_hold(leg, reply);
    else
        leg_free(leg);
}

static void leg_drop(struct leg *leg)
{
    if (leg && leg->state == LEG_ASKING) {
        struct router *router = leg->watcher->watchers->router;
        leg->watcher = NULL;
        backend_withdraw(router_backend(router), &leg->call);
    } else if (leg) {
        leg_free(leg);
    }
}

static void legs_drop(struct watcher *watcher)
{
    for (size_t i = 0; i < watcher->leg_count; i++)
        leg_drop(watcher->legs[i]);
    free(watcher->legs);
    watcher->legs = NULL;
    watcher->leg_count = 0;
}

/* The leg of a part, which is made if there is none. NULL: out of memory. */
static struct leg *leg_for(struct watcher *watcher, size_t part)
{
    if (part >= watcher->leg_count) {
        struct leg **legs = reallocarray(watcher->legs, watcher->place.count, sizeof(struct leg *));
        if (!legs)
            return NULL;
        watcher->legs = legs;
        while (watcher->leg_count < watcher->place.count)
            legs[watcher->leg_count++] = NULL;
    }
    if (!watcher->legs[part] && (watcher->legs[part] = malloc(sizeof(struct leg))))
        *watcher->legs[part] = (struct leg){.watcher = watcher};
    return watcher->legs[part];
}

/* Has the shard been removed? One that a mark has named may be newer than the map. */
static bool is_removed(const struct watcher *watcher, const struct watch_part *part)
{
    const struct slot_map *map = map_of(watcher->watchers);
    return !slot_map_shard(map, part->shard) && (!map->cluster || part->shard < map->next_number);
}

/* 0: the leg asks; 1: it has to try later; -ERANGE. */
static int leg_ask(struct leg *leg, const struct watch_part *part, const struct kv_request *request,
                   struct kv_reply *failure)
{
    struct watcher *watcher = leg->watcher;
    if (now_ms(watcher) < leg->resume_ms)
        return 1;
    if (is_removed(watcher, part))
        return kv_reply_fail(failure, -ERANGE,
                             "watch: shard %" PRIu32 " has been removed before all its events were read; read the keys "
                             "anew and watch from there",
                             part->shard);
    leg->call =
        (struct kv_call){.on_reply = on_leg_reply, .patient = part->stage != PLACE_STARTING || watcher->call->patient};
    leg->state = LEG_ASKING;
    const struct kv_reply *reply = router_submit_to(watcher->watchers->router, part->shard, request, &leg->call);
    if (reply)
        leg_hold(leg, reply);
    return 0;
}

/* Asks each shard that is not asked yet. 0; 1: one of them has to be tried later; or an error. */
static int legs_ask(struct watcher *watcher, struct kv_reply *failure)
{
    int later = 0;
    for (size_t i = 0; i < watcher->place.count; i++) {
        struct kv_request request = watcher->request;
        if (!watch_place_ask(&watcher->place, i, &request))
            continue;
        struct leg *leg = leg_for(watcher, i);
        int rc = !leg                     ? -ENOMEM
                 : leg->state == LEG_IDLE ? leg_ask(leg, &watcher->place.parts[i], &request, failure)
                                          : 0;
        if (rc < 0)
            return rc;
        later |= rc;
    }
    return later;
}

static bool any_asks(const struct watcher *watcher)
{
    for (size_t i = 0; i < watcher->leg_count; i++)
        if (watcher->legs[i] && watcher->legs[i]->state == LEG_ASKING)
            return true;
    return false;
}

/* --- the shards' answers ---------------------------------------------------------------------------------------- */

/* Does the error only say that the shard is out of reach for now? */
static bool is_passing(int code)
{
    return code == -ECONNREFUSED || code == -ECONNRESET || code == -ETIMEDOUT || code == -ECANCELED ||
           code == KV_LOADING || code == KV_MOVED;
}

static int take_error(struct watcher *watcher, size_t part, struct kv_reply *failure)
{
    struct leg *leg = watcher->legs[part];
    const struct kv_reply *reply = &leg->answer.reply;
    bool starts = watcher->place.parts[part].stage == PLACE_STARTING;
    leg->state = LEG_IDLE;
    if (starts && reply->error == KV_MOVED && reply->stamp) {
        watcher->wanted_map = reply->stamp > watcher->wanted_map ? reply->stamp : watcher->wanted_map;
        return 0;
    }
    if (reply->error == -ERANGE && watch_place_rule_out(&watcher->place, part))
        return 0;
    if (!starts && is_passing(reply->error)) {
        if (reply->error == KV_MOVED && reply->stamp) /* the shard is newer than the map */
            router_refresh(watcher->watchers->router, 0);
        leg->resume_ms = now_ms(watcher) + RETRY_MS;
        return 0;
    }
    return kv_reply_fail(failure, reply->error, "%s", reply->text);
}

/* Withdraws the questions to the shards that have turned out not to be the guessed one. */
static void drop_guesses(struct watcher *watcher, size_t right)
{
    for (size_t i = 0; i < watcher->leg_count; i++)
        if (i != right) {
            leg_drop(watcher->legs[i]);
            watcher->legs[i] = NULL;
        }
}

/* 1: rows were passed; 0: none; or an error. */
static int take_rows(struct watcher *watcher, size_t part)
{
    struct leg *leg = watcher->legs[part];
    const struct slot_map *map = map_of(watcher->watchers);
    /* A change of the root goes to every node of a ring. The shards of a cluster know which of them tells of it. */
    bool tells_root = watcher->place.cluster || (map->owners[0] == watcher->place.parts[part].shard);
    size_t before = leg->at;
    if (watcher->place.parts[part].stage == PLACE_GUESSED)
        drop_guesses(watcher, part);
    int rc = watch_place_take(&watcher->place, part, &leg->answer.reply, &leg->at, tells_root, &watcher->rows);
    if (rc == 0)
        leg->state = LEG_IDLE;
    watcher->has_news |= leg->at != before;
    return rc < 0 ? rc : leg->at != before;
}

static bool is_full(const struct watcher *watcher)
{
    enum { FIELDS_MIN = 4 }; /* of an event */
    size_t limit = watcher->request.options & KV_OPT_LIMIT ? watcher->request.limit : LISTING_DEFAULT;
    size_t fields = watcher->rows.len / sizeof(struct kv_field);
    return fields && fields / FIELDS_MIN >= (limit < LISTING_MAX ? limit : LISTING_MAX);
}

/* Passes all rows that may be passed. Each one may let another shard's follow. An error of a shard waits until the
 * events of the others have been told. */
static int take_answers(struct watcher *watcher, struct kv_reply *failure)
{
    bool passed = true;
    watcher->turn++;
    while (passed) {
        passed = false;
        for (size_t i = 0; i < watcher->leg_count && !is_full(watcher); i++) {
            size_t part = (watcher->turn + i) % watcher->leg_count;
            const struct leg *leg = watcher->legs[part];
            int rc = leg && leg->state == LEG_HOLDING && !leg->answer.reply.error ? take_rows(watcher, part) : 0;
            if (rc < 0)
                return rc;
            passed |= rc;
        }
    }
    for (size_t part = 0; part < watcher->leg_count && !watcher->rows.len; part++) {
        const struct leg *leg = watcher->legs[part];
        int rc = leg && leg->state == LEG_HOLDING && leg->answer.reply.error ? take_error(watcher, part, failure) : 0;
        if (rc < 0)
            return rc;
    }
    return 0;
}

/* --- answering the caller --------------------------------------------------------------------------------------- */

static void on_watcher_closed(uv_handle_t *timer)
{
    struct watcher *watcher = (struct watcher *)timer;
    struct watchers *watchers = watcher->watchers;
    watch_place_close(&watcher->place);
    buf_close(&watcher->keys);
    buf_close(&watcher->rows);
    buf_close(&watcher->cursor);
    free(watcher);
    release(watchers);
}

static void watcher_end(struct watcher *watcher)
{
    TAILQ_REMOVE(watcher->call ? &watcher->watchers->asked : &watcher->watchers->lingering, watcher, list);
    legs_drop(watcher);
    uv_close((uv_handle_t *)&watcher->timer, on_watcher_closed);
}

static void fail(struct watcher *watcher, const struct kv_reply *failure)
{
    struct kv_call *call = watcher->call;
    watcher_end(watcher);
    call->on_reply(call, failure);
}

/* Gives the place its three names, and appends them as the last row. */
static int add_last_row(struct watcher *watcher)
{
    const struct watch_part *sole = watch_place_sole_part(&watcher->place);
    watcher->cursor.len = 0;
    int rc = watch_place_encode(&watcher->place, &watcher->cursor);
    if (rc < 0)
        return rc;
    struct bytes cursor = buf_bytes(&watcher->cursor);
    watcher->history = sole ? sole->history : recent_cursors_name(cursor);
    watcher->index = sole ? sole->index : 0;
    for (size_t i = 0; !sole && i < watcher->place.count; i++)
        if (watcher->index < watcher->place.parts[i].index)
            watcher->index = watcher->place.parts[i].index;
    if (!sole)
        recent_cursors_add(&watcher->watchers->recent, cursor);
    const struct kv_field last[] = {{.name = "index", .number = watcher->index, .begins = true},
                                    {.name = "history", .number = watcher->history},
                                    {.name = "cursor", .text = cursor}};
    return buf_append(&watcher->rows, last, sizeof last);
}

/* The rows borrow from the legs' answers, which stay until the watcher asks again, in a later turn. */
static void answer(struct watcher *watcher)
{
    struct kv_call *call = watcher->call;
    const struct kv_reply reply = {.kind = KV_REPLY_ROWS,
                                   .fields = (const struct kv_field *)(void *)watcher->rows.data,
                                   .count = watcher->rows.len / sizeof(struct kv_field)};
    TAILQ_REMOVE(&watcher->watchers->asked, watcher, list);
    TAILQ_INSERT_TAIL(&watcher->watchers->lingering, watcher, list);
    watcher->call = NULL;
    watcher->has_news = false;
    watcher->answered_ms = now_ms(watcher);
    wake_in(watcher, WATCHERS_LINGER_MS);
    call->on_reply(call, &reply);
}

/* Slots have moved while the watcher was asking for the present. 0: it begins anew; 1: the map is not there yet. */
static int begin_anew(struct watcher *watcher, struct kv_reply *failure)
{
    const struct slot_map *map = map_of(watcher->watchers);
    legs_drop(watcher);
    if (map->version >= watcher->wanted_map && map->version > watcher->place.began) {
        watcher->wanted_map = 0;
        return watch_place_begin(&watcher->place, map, &watcher->request);
    }
    if (now_ms(watcher) - watcher->began_ms >= MAP_WAIT_MS)
        return kv_reply_fail(failure, KV_BUSY, "watch: slots have moved, and the new slot map cannot be read");
    router_refresh(watcher->watchers->router, watcher->wanted_map);
    return 1;
}

/* The cluster has ended, or the ring has other nodes. If one shard is left, the caller can go on there by itself. */
static int give_up(struct watcher *watcher, struct kv_reply *failure)
{
    watcher->rows.len = 0;
    if (!watcher->place.cluster || !watch_place_sole_part(&watcher->place))
        return kv_reply_fail(failure, -ERANGE,
                             "watch: the store has other nodes now; read the keys anew and watch from there");
    legs_drop(watcher);
    int rc = add_last_row(watcher);
    if (rc == 0)
        answer(watcher);
    return rc;
}

/* 0: the watcher waits for its legs, or has answered; 1: it has to look again soon; or an error. */
static int advance(struct watcher *watcher, struct kv_reply *failure)
{
    bool gathers = watcher->request.options & (KV_OPT_SINCE | KV_OPT_CURSOR) && !watcher->answered_ms &&
                   now_ms(watcher) < watcher->began_ms + GATHER_MS && any_asks(watcher);
    if (watcher->is_stale)
        return give_up(watcher, failure);
    if (gathers) {
        wake_in(watcher, watcher->began_ms + GATHER_MS - now_ms(watcher));
        return 0;
    }
    watcher->rows.len = 0;
    int rc = take_answers(watcher, failure);
    if (rc == 0 && watcher->wanted_map)
        rc = begin_anew(watcher, failure);
    if (rc != 0)
        return rc;
    if (!watcher->has_news || !watch_place_is_settled(&watcher->place))
        return legs_ask(watcher, failure);
    rc = add_last_row(watcher);
    if (rc == 0)
        answer(watcher);
    return rc;
}

static void on_timer(uv_timer_t *timer)
{
    struct watcher *watcher = (struct watcher *)timer;
    struct kv_reply failure = {.error = watcher->ending};
    if (!watcher->call) {
        watcher_end(watcher);
        return;
    }
    int rc = watcher->ending ? watcher->ending : advance(watcher, &failure);
    if (rc < 0 && !failure.error)
        kv_reply_fail(&failure, rc, "watch: %s", error_text(rc));
    if (rc < 0)
        fail(watcher, &failure);
    else if (rc > 0 && !uv_is_active((uv_handle_t *)timer))
        wake_in(watcher, RETRY_MS);
}

/* --- requests --------------------------------------------------------------------------------------------------- */

static bool continues(const struct watcher *watcher, const struct kv_request *request)
{
    const uint64_t both = KV_OPT_SINCE | KV_OPT_HISTORY;
    bool same = request->options & KV_OPT_CURSOR
                    ? bytes_equal(request->after, buf_bytes(&watcher->cursor))
                    : (request->options & both) == both && request->if_version == watcher->history &&
                          request->offset == watcher->index;
    same = same && request->node_count == watcher->request.node_count;
    for (size_t i = 0; same && i < request->node_count; i++)
        same =
            request->nodes[i].kind == KV_REF_KEY && bytes_equal(request->nodes[i].name, watcher->request.nodes[i].name);
    return same;
}

static int copy_keys(struct watcher *watcher, const struct kv_request *request)
{
    size_t bytes = request->node_count * sizeof(struct kv_ref);
    for (size_t i = 0; i < request->node_count; i++)
        bytes += request->nodes[i].name.len;
    if (buf_reserve(&watcher->keys, bytes + 1) < 0)
        return -ENOMEM;
    struct kv_ref *refs = (struct kv_ref *)(void *)watcher->keys.data;
    char *text = (char *)&refs[request->node_count];
    for (size_t i = 0; i < request->node_count; i++) {
        refs[i] = request->nodes[i];
        if (refs[i].name.len)
            memcpy(text, refs[i].name.data, refs[i].name.len);
        refs[i].name.data = text;
        text += refs[i].name.len;
    }
    watcher->request = (struct kv_request){.op = KV_OP_WATCH, .nodes = refs, .node_count = request->node_count};
    return 0;
}

static int find_place(struct watchers *watchers, const struct kv_request *request, struct bytes cursor,
                      struct watch_place *place)
{
    const struct slot_map *map = map_of(watchers);
    struct kv_reply *refusal = &watchers->refusal;
    if (!cursor.data && !(request->options & KV_OPT_SINCE))
        return watch_place_begin(place, map, request);
    int rc = cursor.data ? watch_place_decode(place, cursor) : watch_place_guess(place, map, request);
    if (rc == -EINVAL)
        return kv_reply_fail(refusal, rc, "watch: that is no cursor which an answer has given");
    if (rc == -ERANGE)
        return kv_reply_fail(refusal, rc,
                             "watch: each shard has indexes of its own, so index %" PRIu64
                             " is no place here; go on from a cursor, or read the keys anew and watch from there",
                             request->offset);
    if (rc == 0 && !watch_place_fits(place, map))
        return kv_reply_fail(
            refusal, -ERANGE,
            "watch: the cursor is of another store, or of other nodes; read the keys anew and watch from there");
    return rc;
}

static int watcher_new(struct watchers *watchers, const struct kv_request *request, struct bytes cursor,
                       struct watcher **ret_watcher)
{
    struct watcher *watcher = calloc(1, sizeof *watcher);
    if (!watcher)
        return -ENOMEM;
    int rc = copy_keys(watcher, request);
    if (rc == 0)
        rc = find_place(watchers, request, cursor, &watcher->place);
    if (rc < 0) {
        watch_place_close(&watcher->place);
        buf_close(&watcher->keys);
        free(watcher);
        return rc;
    }
    watcher->watchers = watchers;
    watcher->began_ms = uv_now(watchers->loop);
    uv_timer_init(watchers->loop, &watcher->timer);
    watchers->open++;
    *ret_watcher = watcher;
    return 0;
}

/* The lingering watcher that the request continues, or a new one. */
static int watcher_for(struct watchers *watchers, const struct kv_request *request, struct watcher **ret_watcher)
{
    struct bytes cursor = {0};
    struct watcher *watcher;
    if (request->options & KV_OPT_CURSOR) {
        cursor = request->after.len ? request->after : bytes_of("");
        recent_cursors_use(&watchers->recent, recent_cursors_name(cursor)); /* it may be forgotten sooner now */
    } else if (request->options & KV_OPT_SINCE && request->options & KV_OPT_HISTORY) {
        cursor = recent_cursors_use(&watchers->recent, request->if_version);
    }
    TAILQ_FOREACH(watcher, &watchers->lingering, list)
        if (continues(watcher, request)) {
            TAILQ_REMOVE(&watchers->lingering, watcher, list);
            *ret_watcher = watcher;
            return 0;
        }
    return watcher_new(watchers, request, cursor, ret_watcher);
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct watchers *watchers = (struct watchers *)backend;
    struct watcher *watcher = NULL;
    CHECK(request->op == KV_OP_WATCH && !watchers->on_closed && map_of(watchers));
    watchers->refusal = (struct kv_reply){0};
    int rc = watcher_for(watchers, request, &watcher);
    if (rc < 0 && !watchers->refusal.error)
        kv_reply_fail(&watchers->refusal, rc, "watch: %s", error_text(rc));
    if (rc < 0)
        return &watchers->refusal;
    watcher->request.options = request->options;
    watcher->request.limit = request->limit;
    watcher->call = call;
    call->backend_state = watcher;
    TAILQ_INSERT_TAIL(&watchers->asked, watcher, list);
    wake_in(watcher, 0);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct watcher *watcher = call->backend_state;
    (void)backend;
    CHECK(watcher->call == call);
    watcher->ending = code;
    wake_in(watcher, 0);
}

static void withdraw(struct backend *backend, struct kv_call *call) { cancel(backend, call, -EINTR); }

static bool connected(struct backend *backend) { return map_of((struct watchers *)backend) != NULL; }

/* --- life ------------------------------------------------------------------------------------------------------- */

struct watchers *watchers_new(uv_loop_t *loop, struct router *router)
{
    static const struct backend_ops ops = {
        .submit = submit, .cancel = cancel, .withdraw = withdraw, .connected = connected};
    struct watchers *watchers = malloc(sizeof *watchers);
    if (!watchers)
        return NULL;
    *watchers = (struct watchers){.backend = {.ops = &ops, .shared = true}, .loop = loop, .router = router, .open = 1};
    TAILQ_INIT(&watchers->asked);
    TAILQ_INIT(&watchers->lingering);
    recent_cursors_init(&watchers->recent);
    uv_timer_init(loop, &watchers->closer);
    watchers->closer.data = watchers;
    return watchers;
}

struct backend *watchers_backend(struct watchers *watchers) { return &watchers->backend; }

void watchers_see_map(struct watchers *watchers)
{
    struct watcher *watcher, *next;
    if (!watchers || watchers->on_closed)
        return;
    TAILQ_FOREACH(watcher, &watchers->asked, list) {
        watcher->is_stale |= !watch_place_fits(&watcher->place, map_of(watchers));
        wake_in(watcher, 0);
    }
    for (watcher = TAILQ_FIRST(&watchers->lingering); watcher; watcher = next) {
        next = TAILQ_NEXT(watcher, list);
        if (!watch_place_fits(&watcher->place, map_of(watchers)))
            watcher_end(watcher);
    }
}

static void on_closer_closed(uv_handle_t *closer) { release(closer->data); }

void watchers_free(struct watchers *watchers, void (*on_closed)(void *user), void *user)
{
    struct watcher *watcher;
    watchers->on_closed = on_closed;
    watchers->on_closed_user = user;
    while ((watcher = TAILQ_FIRST(&watchers->lingering)))
        watcher_end(watcher);
    TAILQ_FOREACH(watcher, &watchers->asked, list) {
        legs_drop(watcher);
        cancel(&watchers->backend, watcher->call, -ECANCELED);
    }
    uv_close((uv_handle_t *)&watchers->closer, on_closer_closed);
}
