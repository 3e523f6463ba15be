#include "kvcore/store/session/watches.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/permission.h"

#include <stdlib.h>

enum {
    WATCH_IDLE_INDEXES = 16384,
    WATCH_IDLE_MS = 10000,
    SCAN_MAX = 1 << 16,
    BULK_BLOCKS = 2, /* a reply that spans more blocks of the history is a bulk reply (deferred.h) */
    /* For one request: events that restricted watchers are found not to see. After that they are woken without a check,
     * and may get a reply without events. */
    HIDDEN_EVENTS_MAX = 1 << 16,
};

/* What a watcher asks for. */
struct question {
    const struct session *session;
    uint64_t since;
    uint32_t limit;
    bool takes_marks; /* else the answers end where the shard has given slots away */
    size_t count;
    const struct bytes *prefixes;
};

/* One watched key of a waiting request, in the tree. Waking a request removes only the key that has matched, so that
 * it takes constant time; the others are removed when they match, or with the reply. */
struct spot {
    struct bytes key;
    struct watch *watch; /* NULL: the spot is not in the tree */
    RB_ENTRY(spot) tree;
};

/* A spot without a request is a search key, and sorts before the others of its key. */
static int compare_spots(const struct spot *a, const struct spot *b)
{
    int order = bytes_compare(a->key, b->key);
    uintptr_t first = a->watch ? (uintptr_t)a : 0, second = b->watch ? (uintptr_t)b : 0;
    return order ? order : (first > second) - (first < second);
}

RB_GENERATE_STATIC(spots, spot, tree, compare_spots)

/* A waiting request. */
struct watch {
    struct deferred deferred; /* first */
    TAILQ_ENTRY(watch) list;
    struct watches *watches;
    size_t bytes;             /* size of this struct with its keys */
    struct question question; /* once the answer is ready, `since` is the index before the news */
    uint64_t began;           /* the index at which the request began to wait */
    int64_t began_ns;
    struct spot spots[]; /* behind them: question.prefixes, and the text of the keys */
};

/* The history's id as clients see it. They send it back, and some languages have only doubles for numbers. */
static uint64_t told_id(uint64_t id) { return id & ((1ull << 53) - 1); }

static bool is_watched(const struct question *question, const struct history_event *event)
{
    for (size_t i = 0; i < question->count; i++)
        if (history_event_matches(event, question->prefixes[i]))
            return true;
    return false;
}

static bool is_visible(const struct user *user, struct bytes key, bool is_dir)
{
    return rights_at(&user->rights, key) >= (is_dir ? RIGHT_PASS : RIGHT_READ);
}

/* Does the event concern the watcher? Then *ret_seen is the event as its user may see it: of a rename with one hidden
 * end, only that the other name has come or gone. */
static bool concerns(const struct question *question, const struct history_event *event, struct history_event *ret_seen)
{
    const struct user *user = question->session->non_admin;
    *ret_seen = *event;
    if (!user)
        return is_watched(question, event);
    bool has_key = is_visible(user, event->key, event->dir);
    bool has_to = event->to.len && is_visible(user, event->to, event->dir);
    if (!event->to.len || has_key == has_to)
        return has_key && is_watched(question, event);
    ret_seen->key = ret_seen->to = has_key ? event->key : event->to;
    bool watched = is_watched(question, ret_seen);
    ret_seen->kind = has_to || event->kind == HISTORY_EXCHANGE ? HISTORY_CREATE : HISTORY_REMOVE;
    ret_seen->to = (struct bytes){0};
    return watched;
}

static int check_rights(const struct question *question, struct kv_reply *reply)
{
    const struct user *user = question->session->non_admin;
    for (size_t i = 0; user && i < question->count; i++)
        if (!is_visible(user, question->prefixes[i], true))
            return permission_deny(reply, KV_OP_WATCH, user, RIGHT_READ, question->prefixes[i]);
    return 0;
}

/* --- answers --- */

static int say_gone(const struct watches *watches, uint64_t since, struct kv_reply *reply)
{
    const struct history *history = &watches->store->state.history;
    if (since > history->index)
        return kv_reply_fail(
            reply, -ERANGE,
            "watch: there is no index %llu yet, the last is %llu: this is another store, or it has lost "
            "what it had; read the keys anew and watch from there",
            (unsigned long long)since, (unsigned long long)history->index);
    if (history_is_in_gap(history, since))
        return kv_reply_fail(reply, -ERANGE,
                             "watch: the store has lost what it did up to index %llu: it was started again after a "
                             "failure; read the keys anew and watch from there",
                             (unsigned long long)since);
    return kv_reply_fail(reply, -ERANGE,
                         "watch: what followed index %llu is gone, the history begins behind %llu; read the keys anew "
                         "and watch from there, or keep more (watch-history)",
                         (unsigned long long)since, (unsigned long long)history->floor);
}

enum { EVENT_FIELDS = 6 };

/* Adds an event to the reply, which points to the texts in the history. */
static int add_event(struct buf *rows, const struct history_event *event)
{
    struct kv_field fields[EVENT_FIELDS] = {
        {.name = "index", .number = event->index, .begins = true},
        {.name = "time_ns", .number = (uint64_t)event->time_ns},
        {.name = "event", .text = bytes_of(history_kind_name(event->kind))},
        {.name = "key", .text = event->key},
    };
    size_t count = 4;
    if (event->to.len)
        fields[count++] = (struct kv_field){.name = "to", .text = event->to};
    if (event->dir)
        fields[count++] = (struct kv_field){.name = "dir", .number = 1};
    return buf_append(rows, fields, count * sizeof *fields);
}

static int add_mark(struct buf *rows, const struct history_event *event)
{
    struct history_marker marker = history_marker_of(event);
    const struct kv_field fields[] = {
        {.name = "index", .number = event->index, .begins = true},
        {.name = "move", .number = marker.migration},
        {.name = "source", .number = marker.from},
        {.name = "target", .number = marker.to},
        {.name = "emptied", .number = marker.emptied},
    };
    return buf_append(rows, fields, sizeof fields);
}

static bool ends_at(const struct question *question, const struct history_event *event)
{
    return event->kind == HISTORY_MARKER && !question->takes_marks && history_marker_of(event).is_source;
}

/* Gathers the events of whole requests, until there are enough or enough events were compared. *ret_index is the last
 * index that was read. -ERANGE, -ENOMEM. */
static int gather(struct watches *watches, const struct question *question, struct buf *rows, uint64_t *ret_index)
{
    struct history *history = &watches->store->state.history;
    struct history_cursor place;
    struct history_event event, visible;
    size_t count = 0, bytes = 0, seen = 0;
    uint64_t index = question->since;
    int rc = history_find(history, question->since, &place);
    if (rc < 0)
        return rc;
    while (history_next(history, &place, &event) > 0) {
        bool is_full = count >= question->limit || bytes >= WATCH_PAGE_BYTES || seen >= SCAN_MAX;
        if (event.index != index && (is_full || ends_at(question, &event))) {
            *ret_index = index;
            return 0;
        }
        index = event.index;
        seen++;
        bool is_mark = event.kind == HISTORY_MARKER;
        if (is_mark ? !question->takes_marks : !concerns(question, &event, &visible))
            continue;
        rc = is_mark ? add_mark(rows, &event) : add_event(rows, &visible);
        if (rc < 0)
            return rc;
        count++;
        bytes += is_mark ? event.key.len + event.to.len : visible.key.len + visible.to.len;
    }
    *ret_index = history->index;
    return 0;
}

/* Fills the reply: the events, and the index from which to continue. Returns 1 if that is not worth an answer yet. */
static int answer(struct watches *watches, const struct question *question, struct kv_reply *reply, uint64_t *ret_index)
{
    struct buf *rows = &watches->store->scratch[0];
    rows->len = 0;
    int rc = gather(watches, question, rows, ret_index);
    if (rc == -ERANGE)
        return say_gone(watches, question->since, reply);
    bool quiet = rows->len == 0;
    struct kv_field last[] = {{.name = "index", .number = *ret_index, .begins = true},
                              {.name = "history", .number = watches->id}};
    if (rc == 0)
        rc = buf_append(rows, last, sizeof last);
    if (rc < 0)
        return rc;
    reply->kind = KV_REPLY_ROWS;
    reply->fields = (const struct kv_field *)rows->data;
    reply->count = rows->len / sizeof *last;
    return quiet && *ret_index == watches->store->state.history.index &&
           *ret_index - question->since < WATCH_IDLE_INDEXES;
}

/* --- waiting requests --- */

static void watch_answer(struct deferred *deferred, struct kv_reply *reply)
{
    struct watch *watch = (struct watch *)deferred;
    struct store *store = watch->watches->store;
    uint64_t index = 0;
    if (check_rights(&watch->question, reply) < 0)
        return;
    int rc = answer(watch->watches, &watch->question, reply, &index);
    if (rc < 0 && !reply->error)
        kv_reply_fail(reply, rc, "watch: %s", error_text(rc));
    deferred->reports_writes = true;
    if (store_reads_wait(store, store->options.durability))
        deferred->commit_wait = store_wait_least(
            store, (struct store_wait){state_index(&store->state, index), store->options.durability, true});
}

static void remove_spot(struct watches *watches, struct spot *spot)
{
    if (spot->watch)
        RB_REMOVE(spots, &watches->spots, spot);
    spot->watch = NULL;
}

static void watch_leave(struct deferred *deferred)
{
    struct watch *watch = (struct watch *)deferred;
    TAILQ_REMOVE(&watch->watches->waiting, watch, list);
    watch->watches->count--;
}

static void watch_free(struct deferred *deferred)
{
    struct watch *watch = (struct watch *)deferred;
    for (size_t i = 0; i < watch->question.count; i++)
        remove_spot(watch->watches, &watch->spots[i]);
    watch->watches->waiting_bytes -= watch->bytes;
    free(watch);
}

static const struct deferred_kind watch_kind = {watch_answer, watch_leave, watch_free};

static size_t watch_bytes(const struct question *question)
{
    size_t bytes = sizeof(struct watch) + question->count * (sizeof(struct spot) + sizeof(struct bytes));
    for (size_t i = 0; i < question->count; i++)
        bytes += question->prefixes[i].len;
    return bytes;
}

static struct watch *watch_new(struct watches *watches, const struct question *question)
{
    size_t count = question->count;
    struct watch *watch = malloc(watch_bytes(question));
    if (!watch)
        return NULL;
    struct bytes *prefixes = (struct bytes *)&watch->spots[count];
    char *text = (char *)&prefixes[count];
    for (size_t i = 0; i < count; i++) {
        struct bytes prefix = question->prefixes[i];
        if (prefix.len)
            memcpy(text, prefix.data, prefix.len);
        prefixes[i] = (struct bytes){text, prefix.len};
        watch->spots[i] = (struct spot){.key = prefixes[i]};
        text += prefix.len;
    }
    watch->watches = watches;
    watch->bytes = watch_bytes(question);
    watch->question = *question;
    watch->question.prefixes = prefixes;
    watch->began = watches->store->state.history.index;
    watch->began_ns = watches->store->state.last_time_ns;
    return watch;
}

/* Makes a request's answer ready. Up to `index` nothing concerned it. */
static void wake(struct watch *watch, uint64_t index)
{
    watch_leave(&watch->deferred);
    watch->question.since = index;
    deferred_ready(&watch->deferred);
}

static bool is_bulk(const struct history *history, struct history_cursor from)
{
    return history->end - from.block > BULK_BLOCKS;
}

/* Matches the events of one request against the waiting requests. */
struct matching {
    struct watches *watches;
    struct history_event event;
    uint64_t index; /* all events come after it */
    bool is_bulk;
    size_t hidden;
};

static void wake_matched(const struct matching *matching, struct watch *watch)
{
    watch->deferred.is_bulk = matching->is_bulk;
    wake(watch, matching->index);
}

/* Wakes the spot's request if it may see the event. Returns the next spot. */
static struct spot *wake_spot(struct matching *matching, struct spot *spot)
{
    struct spot *next = spots_RB_NEXT(spot);
    struct watch *watch = spot->watch;
    struct history_event visible;
    matching->watches->steps++;
    if (!watch->deferred.ready && watch->question.session->non_admin && matching->hidden < HIDDEN_EVENTS_MAX &&
        !concerns(&watch->question, &matching->event, &visible)) {
        matching->hidden += watch->question.count;
        return next;
    }
    remove_spot(matching->watches, spot);
    if (!watch->deferred.ready)
        wake_matched(matching, watch);
    return next;
}

/* The first spot whose key is not less than this one. */
static struct spot *first_spot_from(struct watches *watches, struct bytes key)
{
    watches->steps++;
    return RB_NFIND(spots, &watches->spots, &(struct spot){.key = key});
}

/* The longest ancestor of `key` with which the lesser key `other` begins. */
static struct bytes common_ancestor(struct bytes key, struct bytes other)
{
    size_t common = 0;
    while (common < other.len && key.data[common] == other.data[common])
        common++;
    const char *slash = memrchr(key.data, '/', common + 1);
    return bytes_make(key.data, slash ? (size_t)(slash - key.data) : 0);
}

/* Wakes the requests that watch this key or a directory above it. A watched ancestor is a prefix of the preceding
 * watched key, so the search skips all levels below that. */
static void wake_above(struct matching *matching, struct bytes key)
{
    for (;;) {
        struct spot *spot = first_spot_from(matching->watches, key);
        const struct spot *previous = spot ? spots_RB_PREV(spot) : RB_MAX(spots, &matching->watches->spots);
        while (spot && bytes_equal(spot->key, key))
            spot = wake_spot(matching, spot);
        if (!previous)
            return;
        key = common_ancestor(key, previous->key);
    }
}

static void wake_below(struct matching *matching, struct bytes key)
{
    char text[KEY_BYTES_MAX + 1];
    *(char *)mempcpy(text, key.data, key.len) = '/';
    struct bytes prefix = bytes_make(text, key.len + 1);
    struct spot *spot = first_spot_from(matching->watches, prefix);
    while (spot && spot->key.len > prefix.len && memcmp(spot->key.data, text, prefix.len) == 0)
        spot = wake_spot(matching, spot);
}

static void wake_for_key(struct matching *matching, struct bytes key)
{
    const struct history_event *event = &matching->event;
    wake_above(matching, key);
    if (event->dir && (event->to.len || event->kind == HISTORY_EXPIRE)) /* it takes everything below it along */
        wake_below(matching, key);
}

static void wake_all(const struct matching *matching)
{
    while (!TAILQ_EMPTY(&matching->watches->waiting))
        wake_matched(matching, TAILQ_FIRST(&matching->watches->waiting));
}

/* Wakes the requests that the events since `place` concern. All these events come after `index`. */
static void tell(struct watches *watches, struct history_cursor place, uint64_t index)
{
    const struct history *history = &watches->store->state.history;
    struct matching matching = {.watches = watches, .index = index, .is_bulk = is_bulk(history, place)};
    for (int rc; watches->count && (rc = history_next(history, &place, &matching.event)) != 0;) {
        if (rc < 0 || matching.event.kind == HISTORY_MARKER) {
            wake_all(&matching);
            return;
        }
        wake_for_key(&matching, matching.event.key);
        if (matching.event.to.len)
            wake_for_key(&matching, matching.event.to);
    }
}

/* Has the request waited so long that it must learn the present index? */
static bool is_overdue(const struct watch *watch)
{
    const struct watches *watches = watch->watches;
    return watches->store->state.history.index - watch->began >= WATCH_IDLE_INDEXES ||
           watches->store->state.last_time_ns - watch->began_ns >= WATCH_IDLE_MS * 1000000ll;
}

static struct watches *watches_of(struct store_sink *sink) { return container_of(sink, struct watches, sink); }

static void on_end(struct store_sink *sink, uint64_t index)
{
    struct watches *watches = watches_of(sink);
    if (!watches->count)
        return;
    index = state_version(&watches->store->state, index);
    struct watch *first;
    struct history_cursor before = watches->told;
    uint64_t index_before = watches->told_index;
    watches->told = history_tail(&watches->store->state.history);
    watches->told_index = index;
    tell(watches, before, index_before);
    while ((first = TAILQ_FIRST(&watches->waiting)) && is_overdue(first))
        wake(first, index);
}

/* --- the operation --- */

static int check_prefixes(struct exec *exec, struct bytes *prefixes)
{
    const struct kv_request *request = exec->request;
    const char *why;
    for (size_t i = 0; i < request->node_count; i++) {
        if (request->nodes[i].kind != KV_REF_KEY)
            return kv_reply_fail(exec->reply, -EINVAL, "watch: takes keys, no ids");
        prefixes[i] = request->nodes[i].name;
        int rc = prefixes[i].len ? key_check(prefixes[i], &why) : 0;
        if (rc < 0)
            return kv_reply_fail(exec->reply, rc, "watch: the key '%.*s' %s",
                                 prefixes[i].len < 200 ? (int)prefixes[i].len : 200, prefixes[i].data, why);
    }
    return 0;
}

static int defer_watch(struct exec *exec, const struct question *question, struct watch **ret_watch)
{
    struct watches *watches = exec->store->watches;
    if (watches->waiting_bytes + watch_bytes(question) > WATCH_WAITING_BYTES_MAX)
        return kv_reply_fail(exec->reply, KV_BUSY,
                             "watch: what all who wait have asked for takes %u bytes already; try again later",
                             WATCH_WAITING_BYTES_MAX);
    struct watch *watch = watch_new(watches, question);
    if (!watch)
        return -ENOMEM;
    int rc = exec_defer(exec, &watch->deferred, &watch_kind);
    if (rc < 0) {
        free(watch);
        return rc;
    }
    watches->waiting_bytes += watch->bytes;
    *ret_watch = watch;
    return 0;
}

static int wait_for_news(struct exec *exec, const struct question *question)
{
    struct watches *watches = exec->store->watches;
    struct watch *watch = NULL;
    int rc = defer_watch(exec, question, &watch);
    if (!watch)
        return rc;
    watches->told = history_tail(&watches->store->state.history);
    watches->told_index = watches->store->state.history.index;
    TAILQ_INSERT_TAIL(&watches->waiting, watch, list);
    for (size_t i = 0; i < question->count; i++) {
        watch->spots[i].watch = watch;
        RB_INSERT(spots, &watches->spots, &watch->spots[i]);
    }
    watches->count++;
    return 0;
}

/* Queues the request as a bulk reply if it is far behind, since many such watchers may arrive in one iteration of the
 * event loop. False: it gets its reply at once. */
static bool defer_if_bulk(struct exec *exec, const struct question *question)
{
    struct history *history = &exec->store->state.history;
    struct history_cursor place;
    struct watch *watch = NULL;
    if (!exec->session->may_yield || history_find(history, question->since, &place) < 0 || !is_bulk(history, place))
        return false;
    (void)defer_watch(exec, question, &watch);
    exec->reply->error = 0;
    if (!watch)
        return false;
    watch->deferred.is_bulk = true;
    deferred_ready(&watch->deferred);
    return true;
}

/* Finds where a watcher begins to whom this shard is new: before the first mark after the watcher's map. */
static int find_first_mark(struct exec *exec, uint64_t *ret_since)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct history *history = &exec->store->state.history;
    uint64_t version = exec->request->map_version;
    struct history_cursor place = {history->first, 0};
    struct history_event event;
    if (ownership->map && ownership->since <= version) {
        *ret_since = history->index;
        return 0;
    }
    while (history_next(history, &place, &event) > 0) {
        if (event.kind != HISTORY_MARKER || event.index <= ownership->join_version ||
            history_marker_of(&event).map <= version)
            continue;
        if (history_marker_of(&event).previous > version)
            break;
        *ret_since = event.index - 1;
        return 0;
    }
    return kv_reply_fail(
        exec->reply, -ERANGE,
        "watch: what has happened at shard %u since it got slots is gone; read the keys anew and watch "
        "from there, or keep more (watch-history)",
        ownership->number);
}

/* Refuses a watcher who knows one shard only, and has come to where that has given slots away. */
static int check_next(struct exec *exec, const struct question *question)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct history *history = &exec->store->state.history;
    struct history_cursor place;
    struct history_event event;
    if (history_find(history, question->since, &place) < 0 || history_next(history, &place, &event) <= 0 ||
        !ends_at(question, &event))
        return 0;
    if (!ownership->map)
        return kv_reply_fail(
            exec->reply, -ERANGE,
            "watch: after index %llu keys were at other shards; read the keys anew and watch from there",
            (unsigned long long)question->since);
    kv_reply_fail(exec->reply, KV_MOVED,
                  "watch: slots have moved after index %llu; ask all shards, with the option map",
                  (unsigned long long)question->since);
    exec->reply->stamp = ownership->map->version;
    return KV_MOVED;
}

/* Sets the index behind which the answer begins. */
static int find_since(struct exec *exec, struct question *question)
{
    uint64_t given = exec->request->options & (KV_OPT_SINCE | KV_OPT_HISTORY | KV_OPT_MAP);
    if (exec->request->options & KV_OPT_CURSOR && !(given & KV_OPT_SINCE))
        return kv_reply_fail(
            exec->reply, -ERANGE,
            "watch: a cursor is a place among several shards, and this is one node; read the keys anew "
            "and watch from there");
    if (given == (KV_OPT_SINCE | KV_OPT_MAP) && question->since == 0 && exec->request->map_version)
        return find_first_mark(exec, &question->since);
    return question->takes_marks ? 0 : check_next(exec, question);
}

static bool is_known_id(const struct watches *watches, uint64_t id)
{
    for (size_t i = 0; id && i < HISTORY_FORMER_IDS_MAX; i++)
        if (id == watches->former_ids[i])
            return true;
    return id == watches->id;
}

int exec_WATCH(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct watches *watches = exec->store->watches;
    struct bytes prefixes[WATCH_PREFIXES_MAX] = {{"", 0}};
    if (!watches || !watches->store->state.history.max)
        return kv_reply_fail(exec->reply, -ENOTSUP,
                             "watch: this node keeps no history of changes; give it some room (watch-history)");
    if (request->node_count > WATCH_PREFIXES_MAX)
        return kv_reply_fail(exec->reply, -E2BIG, "watch: %zu keys, at most %d in one request", request->node_count,
                             WATCH_PREFIXES_MAX);
    int rc = check_prefixes(exec, prefixes);
    if (rc < 0)
        return rc;
    struct question question = {.session = exec->session,
                                .since = request->options & KV_OPT_SINCE ? request->offset
                                                                         : watches->store->state.history.index,
                                .limit = request->options & KV_OPT_LIMIT ? request->limit : LISTING_DEFAULT,
                                .takes_marks = request->options & KV_OPT_MAP,
                                .count = request->node_count ? request->node_count : 1,
                                .prefixes = prefixes};
    question.limit = question.limit < LISTING_MAX ? question.limit : LISTING_MAX;
    rc = check_rights(&question, exec->reply);
    if (rc < 0)
        return rc;
    uint64_t named = told_id(request->if_version);
    if (request->options & KV_OPT_HISTORY && !is_known_id(watches, named))
        return kv_reply_fail(
            exec->reply, -ERANGE,
            "watch: the store has begun anew since index %llu, which means something else now; read the "
            "keys anew and watch from there",
            (unsigned long long)question.since);
    rc = find_since(exec, &question);
    if (rc < 0 || defer_if_bulk(exec, &question))
        return rc;
    rc = answer(watches, &question, exec->reply, &exec->read_version);
    if (rc == 1 && request->options & KV_OPT_SINCE)
        return wait_for_news(exec, &question);
    /* Without `since` the answer tells of no change. */
    if (rc >= 0 && request->options & KV_OPT_SINCE && exec->store->coherence)
        coherence_await_visible(exec->store->coherence);
    return rc < 0 ? rc : 0;
}

/* --- life --- */

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct watches *watches = container_of(source, struct watches, info);
    fields_number(fields, "watch.waiting", watches->count);
    fields_number(fields, "watch.events", watches->store->state.history.events);
    fields_number(fields, "watch.oldest_index", watches->store->state.history.floor);
    fields_number(fields, "watch.memory_bytes", history_memory_bytes(&watches->store->state.history));
}

int watches_open(struct watches *watches, struct store *store, uint64_t history_bytes, uint64_t id)
{
    *watches =
        (struct watches){.store = store, .id = told_id(id), .sink = {NULL, on_end, NULL}, .info = {add_info, NULL}};
    TAILQ_INIT(&watches->waiting);
    int rc = history_init(&watches->store->state.history, history_bytes);
    if (rc < 0)
        return rc;
    history_begin(&watches->store->state.history, state_version(&store->state, store->state.index));
    if (history_bytes)
        store_add_sink(store, &watches->sink);
    store_add_info_source(store, &watches->info);
    store->watches = watches;
    return 0;
}

void watches_close(struct watches *watches) { CHECK(watches->count == 0); }

void watches_continue(struct watches *watches, uint64_t id, const uint64_t former_ids[HISTORY_FORMER_IDS_MAX])
{
    watches->id = told_id(id);
    for (size_t i = 0; i < HISTORY_FORMER_IDS_MAX; i++)
        watches->former_ids[i] = told_id(former_ids[i]);
}

void watches_rename(struct watches *watches, uint64_t id)
{
    if (told_id(id) == watches->id)
        return;
    watches_go_on(watches);
    memmove(&watches->former_ids[1], &watches->former_ids[0], sizeof watches->former_ids - sizeof watches->id);
    watches->former_ids[0] = watches->id;
    watches->id = told_id(id);
}

void watches_wake_session(struct session *session)
{
    struct deferred *deferred;
    LIST_FOREACH(deferred, &session->deferred.all, in_session)
        if (deferred->kind == &watch_kind && !deferred->ready)
            wake((struct watch *)deferred, ((struct watch *)deferred)->watches->told_index);
}

void watches_go_on(struct watches *watches)
{
    wake_all(&(struct matching){.watches = watches, .index = watches->told_index});
}
