#include "kvcore/store/session/watches.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/permission.h"
#include "kvcore/store/session/close_watchers.h"

#include <stdlib.h>

enum {
    WATCH_IDLE_INDEXES = 16384,
    WATCH_IDLE_MS = 10000,
    SCAN_MAX = 1 << 16,
    REPLY_ITEMS_MAX = MESSAGE_ITEMS_MAX - 64, /* leaves space for the envelope and the last row */
    BULK_BLOCKS = 2, /* a reply that spans more blocks of the history is a bulk reply (deferred.h) */
    /* For one write: how many events are checked and found hidden from non-admin watchers. Beyond that, watchers are
     * woken without a check, and may get a reply without events. */
    HIDDEN_EVENTS_MAX = 1 << 16,
};

/* The parameters of a `watch` request. */
struct watch_query {
    const struct session *session;
    uint64_t since;
    uint32_t limit;
    bool wants_markers; /* if false, replies end where slots migrated away from the shard */
    bool is_long;       /* the option `long`: the reply also has inodes and closes */
    size_t count;
    const struct bytes *prefixes;
};

/* One watched key of a waiting request, in the tree. Waking a request removes only the key that has matched, so that
 * it takes constant time; the others are removed when they match, or with the reply. */
struct watch_entry {
    struct bytes key;
    struct watch_request *watch; /* NULL if the entry is not in the tree */
    RB_ENTRY(watch_entry) tree;
};

/* An entry without a request is a search key, and sorts before the other entries with the same key. */
static int compare_entries(const struct watch_entry *a, const struct watch_entry *b)
{
    int order = bytes_compare(a->key, b->key);
    uintptr_t first = a->watch ? (uintptr_t)a : 0, second = b->watch ? (uintptr_t)b : 0;
    return order ? order : (first > second) - (first < second);
}

RB_GENERATE_STATIC(watch_entries, watch_entry, tree, compare_entries)

/* A waiting request. */
struct watch_request {
    struct deferred deferred; /* must be first */
    TAILQ_ENTRY(watch_request) list;
    struct watches *watches;
    size_t bytes;             /* size of this struct with its keys */
    struct watch_query query; /* once the reply is ready, `since` is the index before the first matching event */
    uint64_t start_index;     /* the index at which the request started to wait */
    int64_t start_ns;
    struct watch_entry entries[]; /* followed by query.prefixes and the text of the keys */
};

/* Returns the history id as clients see it. They send it back, and some languages store all numbers as doubles. */
static uint64_t public_id(uint64_t id) { return id & ((1ull << 53) - 1); }

static bool is_watched(const struct watch_query *query, const struct history_event *event)
{
    for (size_t i = 0; i < query->count; i++)
        if (history_event_matches(event, query->prefixes[i]))
            return true;
    return false;
}

static bool is_visible(const struct user *user, struct bytes key, bool is_dir)
{
    return permissions_for_key(&user->permissions, key) >= (is_dir ? PERM_TRAVERSE : PERM_READ);
}

/* A client watches all shards. The target reports a directory's rename between shards to those who watch the new name,
 * so that it precedes all later events below that name. The source reports it to the others. */
static bool is_reported_here(const struct watch_query *query, const struct history_event *event)
{
    const struct user *user = query->session->non_admin;
    struct history_event arrival = *event;
    if (event->side == HISTORY_LOCAL)
        return true;
    arrival.key = event->to;
    bool watches_new_name = (!user || is_visible(user, event->to, true)) && is_watched(query, &arrival);
    return watches_new_name == (event->side == HISTORY_TARGET);
}

/* Returns whether the event matches the query, and stores it in *ret_visible as the user may see it. A rename with one
 * hidden name appears as the creation or removal of the other name. */
static bool filter_event(const struct watch_query *query, const struct history_event *event,
                         struct history_event *ret_visible)
{
    const struct user *user = query->session->non_admin;
    *ret_visible = *event;

    if (event->kind == HISTORY_CLOSE && !query->is_long)
        return false;
    if (!is_reported_here(query, event))
        return false;
    if (!user)
        return is_watched(query, event);

    /* An event with one name, or with two that are equally visible, is shown whole or not at all. */
    bool has_key = is_visible(user, event->key, event->dir);
    bool has_to = event->to.len && is_visible(user, event->to, event->dir);
    if (!event->to.len || has_key == has_to)
        return has_key && is_watched(query, event);

    /* Match only the visible name, or the match would reveal the hidden one. Match it while the event is still a
     * rename, which also affects the keys below a directory. */
    ret_visible->key = ret_visible->to = has_key ? event->key : event->to;
    bool watched = is_watched(query, ret_visible);

    /* After an exchange, the visible name exists whichever of the two it is. */
    ret_visible->kind = has_to || event->kind == HISTORY_EXCHANGE ? HISTORY_CREATE : HISTORY_REMOVE;
    ret_visible->to = (struct bytes){0};
    ret_visible->moved = true;
    ret_visible->parent = has_key ? event->parent : event->to_parent;
    ret_visible->to_parent = 0;
    if (event->kind == HISTORY_EXCHANGE && has_key) /* the event's inode now has the hidden name */
        ret_visible->id = ret_visible->mode = 0;
    return watched;
}

static int check_perms(const struct watch_query *query, struct kv_reply *reply)
{
    const struct user *user = query->session->non_admin;
    for (size_t i = 0; user && i < query->count; i++)
        if (!is_visible(user, query->prefixes[i], true))
            return permission_deny(reply, KV_OP_WATCH, user, PERM_READ, query->prefixes[i]);
    return 0;
}

/* --- replies --- */

static int reject_since(const struct watches *watches, uint64_t since, struct kv_reply *reply)
{
    const struct history *history = &watches->store->state.history;
    if (since > history->index)
        return kv_reply_fail(reply, -ERANGE,
                             "watch: there is no index %llu yet, the last is %llu: this is another store, or it has "
                             "lost data; read the keys again and watch from there",
                             (unsigned long long)since, (unsigned long long)history->index);
    if (history_is_in_gap(history, since))
        return kv_reply_fail(reply, -ERANGE,
                             "watch: the store has lost its writes up to index %llu: it was restarted after a failure; "
                             "read the keys again and watch from there",
                             (unsigned long long)since);
    return kv_reply_fail(reply, -ERANGE,
                         "watch: the events after index %llu are gone, the history starts after %llu; read the keys "
                         "again and watch from there, or keep more (watch-history)",
                         (unsigned long long)since, (unsigned long long)history->floor);
}

enum { EVENT_FIELDS = 6 };

/* Adds an event to the reply, which points to the keys in the history. */
static int add_event(struct buf *rows, const struct history_event *event)
{
    struct kv_field fields[EVENT_FIELDS] = {
        {.name = "index", .number = event->index, .starts_row = true},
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

/* Extends the last row by the fields of the option `long` that are not 0. */
static int add_long_fields(struct buf *rows, const struct history_event *event)
{
    const struct kv_field fields[] = {
        {.name = "id", .number = event->id},
        {.name = "parent", .number = event->parent},
        {.name = "to_parent", .number = event->to_parent},
        {.name = "mode", .number = event->mode},
        {.name = "closed", .number = event->closed},
        {.name = "moved", .number = event->moved},
    };
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < sizeof fields / sizeof *fields; i++)
        rc = fields[i].number ? buf_append(rows, &fields[i], sizeof *fields) : 0;
    return rc;
}

static int add_marker(struct buf *rows, const struct history_event *event)
{
    struct history_marker marker = history_marker_of(event);
    const struct kv_field fields[] = {
        {.name = "index", .number = event->index, .starts_row = true},
        {.name = "move", .number = marker.migration},
        {.name = "source", .number = marker.from},
        {.name = "target", .number = marker.to},
        {.name = "emptied", .number = marker.emptied},
    };
    return buf_append(rows, fields, sizeof fields);
}

static bool ends_at(const struct watch_query *query, const struct history_event *event)
{
    return event->kind == HISTORY_MARKER && !query->wants_markers && history_marker_of(event).is_source;
}

/* Collects the events of whole requests, until the page is full or SCAN_MAX events were examined. *ret_index is the
 * last index read. Returns -ERANGE or -ENOMEM on failure. */
static int gather(struct watches *watches, const struct watch_query *query, struct buf *rows, uint64_t *ret_index)
{
    struct history *history = &watches->store->state.history;
    struct history_cursor cursor;
    struct history_event event, visible;
    size_t count = 0, bytes = 0, seen = 0;
    uint64_t index = query->since;

    int rc = history_find(history, query->since, &cursor);
    if (rc < 0)
        return rc;

    while (history_next(history, &cursor, &event) > 0) {
        /* A watcher continues from an index, so a page can end only between two indexes. */
        bool is_full = count >= query->limit || bytes >= WATCH_PAGE_BYTES || seen >= SCAN_MAX;
        if (event.index != index && (is_full || ends_at(query, &event))) {
            *ret_index = index;
            return 0;
        }
        index = event.index;
        seen++;

        bool is_marker = event.kind == HISTORY_MARKER;
        if (is_marker ? !query->wants_markers : !filter_event(query, &event, &visible))
            continue;
        rc = is_marker ? add_marker(rows, &event) : add_event(rows, &visible);
        if (rc == 0 && !is_marker && query->is_long)
            rc = add_long_fields(rows, &visible);
        if (rc < 0)
            return rc;

        /* The events of one index cannot be split. If they exceed a message, they count as discarded. */
        count++;
        if (count + 2 * rows->len / sizeof(struct kv_field) > REPLY_ITEMS_MAX) /* possible only with `long` */
            return -ERANGE;
        bytes += is_marker ? event.key.len + event.to.len : visible.key.len + visible.to.len;
    }

    /* The later writes had no events, so the watcher may skip them. */
    *ret_index = history->index;
    return 0;
}

/* Fills the reply with the events and the index from which to continue. Returns 1 if there is nothing worth sending
 * yet. */
static int build_reply(struct watches *watches, const struct watch_query *query, struct kv_reply *reply,
                       uint64_t *ret_index)
{
    struct buf *rows = &watches->store->scratch[0];
    rows->len = 0;
    int rc = gather(watches, query, rows, ret_index);
    if (rc == -ERANGE)
        return reject_since(watches, query->since, reply);
    bool quiet = rows->len == 0;
    struct kv_field last[] = {{.name = "index", .number = *ret_index, .starts_row = true},
                              {.name = "history", .number = watches->id}};
    if (rc == 0)
        rc = buf_append(rows, last, sizeof last);
    if (rc < 0)
        return rc;
    reply->kind = KV_REPLY_ROWS;
    reply->fields = (const struct kv_field *)rows->data;
    reply->count = rows->len / sizeof *last;
    return quiet && *ret_index == watches->store->state.history.index && *ret_index - query->since < WATCH_IDLE_INDEXES;
}

/* --- waiting requests --- */

static void watch_build_reply(struct deferred *deferred, struct kv_reply *reply)
{
    struct watch_request *watch = (struct watch_request *)deferred;
    struct store *store = watch->watches->store;
    uint64_t index = 0;
    if (check_perms(&watch->query, reply) < 0)
        return;
    int rc = build_reply(watch->watches, &watch->query, reply, &index);
    if (rc < 0 && !reply->error)
        kv_reply_fail(reply, rc, "watch: %s", error_text(rc));
    deferred->reports_writes = true;
    if (store_reads_wait(store, store->options.durability))
        deferred->commit_wait = store_wait_least(
            store, (struct durability_wait){state_index(&store->state, index), store->options.durability, true});
}

static void remove_entry(struct watches *watches, struct watch_entry *entry)
{
    if (entry->watch)
        RB_REMOVE(watch_entries, &watches->entries, entry);
    entry->watch = NULL;
}

static void watch_withdraw(struct deferred *deferred)
{
    struct watch_request *watch = (struct watch_request *)deferred;
    TAILQ_REMOVE(&watch->watches->waiting, watch, list);
    watch->watches->count--;
}

static void watch_free(struct deferred *deferred)
{
    struct watch_request *watch = (struct watch_request *)deferred;
    for (size_t i = 0; i < watch->query.count; i++)
        remove_entry(watch->watches, &watch->entries[i]);
    watch->watches->waiting_bytes -= watch->bytes;
    free(watch);
}

static const struct deferred_kind watch_kind = {watch_build_reply, watch_withdraw, watch_free};

static size_t watch_bytes(const struct watch_query *query)
{
    size_t bytes = sizeof(struct watch_request) + query->count * (sizeof(struct watch_entry) + sizeof(struct bytes));
    for (size_t i = 0; i < query->count; i++)
        bytes += query->prefixes[i].len;
    return bytes;
}

static struct watch_request *watch_new(struct watches *watches, const struct watch_query *query)
{
    size_t count = query->count;
    struct watch_request *watch = malloc(watch_bytes(query));
    if (!watch)
        return NULL;
    struct bytes *prefixes = (struct bytes *)&watch->entries[count];
    char *text = (char *)&prefixes[count];
    for (size_t i = 0; i < count; i++) {
        struct bytes prefix = query->prefixes[i];
        if (prefix.len)
            memcpy(text, prefix.data, prefix.len);
        prefixes[i] = (struct bytes){text, prefix.len};
        watch->entries[i] = (struct watch_entry){.key = prefixes[i]};
        text += prefix.len;
    }
    watch->watches = watches;
    watch->bytes = watch_bytes(query);
    watch->query = *query;
    watch->query.prefixes = prefixes;
    watch->start_index = watches->store->state.history.index;
    watch->start_ns = watches->store->state.last_time_ns;
    return watch;
}

/* Makes a request's reply ready. No event up to `index` has matched it. */
static void wake(struct watch_request *watch, uint64_t index)
{
    watch_withdraw(&watch->deferred);
    watch->query.since = index;
    deferred_ready(&watch->deferred);
}

static bool is_bulk(const struct history *history, struct history_cursor from)
{
    return history->end - from.block > BULK_BLOCKS;
}

/* The state for matching the events of one write against the waiting requests. */
struct event_matcher {
    struct watches *watches;
    struct history_event event;
    uint64_t index; /* all events come after this index */
    bool is_bulk;
    size_t hidden;
};

static void wake_matched(const struct event_matcher *matcher, struct watch_request *watch)
{
    watch->deferred.is_bulk = matcher->is_bulk;
    wake(watch, matcher->index);
}

/* Wakes the entry's request if its user may see the event. Returns the next entry. */
static struct watch_entry *wake_entry(struct event_matcher *matcher, struct watch_entry *entry)
{
    struct watch_entry *next = watch_entries_RB_NEXT(entry);
    struct watch_request *watch = entry->watch;
    struct history_event visible;
    matcher->watches->steps++;
    if (matcher->event.kind == HISTORY_CLOSE && !watch->query.is_long)
        return next;
    if (!watch->deferred.ready && watch->query.session->non_admin && matcher->hidden < HIDDEN_EVENTS_MAX &&
        !filter_event(&watch->query, &matcher->event, &visible)) {
        matcher->hidden += watch->query.count;
        return next;
    }
    remove_entry(matcher->watches, entry);
    if (!watch->deferred.ready)
        wake_matched(matcher, watch);
    return next;
}

/* Returns the first entry whose key is not less than `key`. */
static struct watch_entry *first_entry_from(struct watches *watches, struct bytes key)
{
    watches->steps++;
    return RB_NFIND(watch_entries, &watches->entries, &(struct watch_entry){.key = key});
}

/* Returns the longest ancestor of `key` that is a prefix of the lesser key `other`. */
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
static void wake_above(struct event_matcher *matcher, struct bytes key)
{
    for (;;) {
        struct watch_entry *entry = first_entry_from(matcher->watches, key);
        const struct watch_entry *previous =
            entry ? watch_entries_RB_PREV(entry) : RB_MAX(watch_entries, &matcher->watches->entries);
        while (entry && bytes_equal(entry->key, key))
            entry = wake_entry(matcher, entry);
        if (!previous)
            return;
        key = common_ancestor(key, previous->key);
    }
}

static void wake_below(struct event_matcher *matcher, struct bytes key)
{
    char text[KEY_BYTES_MAX + 1];
    *(char *)mempcpy(text, key.data, key.len) = '/';
    struct bytes prefix = bytes_make(text, key.len + 1);
    struct watch_entry *entry = first_entry_from(matcher->watches, prefix);
    while (entry && entry->key.len > prefix.len && memcmp(entry->key.data, text, prefix.len) == 0)
        entry = wake_entry(matcher, entry);
}

static void wake_for_key(struct event_matcher *matcher, struct bytes key)
{
    const struct history_event *event = &matcher->event;
    wake_above(matcher, key);
    /* the event affects everything below the key */
    if (event->dir && (event->to.len || event->kind == HISTORY_EXPIRE))
        wake_below(matcher, key);
}

static void wake_all(const struct event_matcher *matcher)
{
    while (!TAILQ_EMPTY(&matcher->watches->waiting))
        wake_matched(matcher, TAILQ_FIRST(&matcher->watches->waiting));
}

/* Wakes the requests that match the events from `cursor` on. All these events come after `index`. */
static void wake_for_events(struct watches *watches, struct history_cursor cursor, uint64_t index)
{
    const struct history *history = &watches->store->state.history;
    struct event_matcher matcher = {.watches = watches, .index = index, .is_bulk = is_bulk(history, cursor)};
    for (int rc; watches->count && (rc = history_next(history, &cursor, &matcher.event)) != 0;) {
        if (rc < 0 || matcher.event.kind == HISTORY_MARKER) {
            wake_all(&matcher);
            return;
        }
        wake_for_key(&matcher, matcher.event.key);
        if (matcher.event.to.len)
            wake_for_key(&matcher, matcher.event.to);
    }
}

/* Returns whether the request has waited so long that its client must learn the current index. */
static bool is_overdue(const struct watch_request *watch)
{
    const struct watches *watches = watch->watches;
    return watches->store->state.history.index - watch->start_index >= WATCH_IDLE_INDEXES ||
           watches->store->state.last_time_ns - watch->start_ns >= WATCH_IDLE_MS * 1000000ll;
}

static struct watches *watches_of(struct store_sink *sink) { return container_of(sink, struct watches, sink); }

static void on_end(struct store_sink *sink, uint64_t index)
{
    struct watches *watches = watches_of(sink);
    if (!watches->count)
        return;
    index = state_version(&watches->store->state, index);
    struct watch_request *first;
    struct history_cursor before = watches->matched;
    uint64_t index_before = watches->matched_index;
    watches->matched = history_tail(&watches->store->state.history);
    watches->matched_index = index;
    wake_for_events(watches, before, index_before);
    while ((first = TAILQ_FIRST(&watches->waiting)) && is_overdue(first))
        wake(first, index);
}

/* --- the operation --- */

static int check_prefixes(struct exec *exec, struct bytes *prefixes)
{
    const struct kv_request *request = exec->request;
    const char *reason;
    for (size_t i = 0; i < request->inode_count; i++) {
        if (request->inodes[i].kind != KV_REF_KEY)
            return kv_reply_fail(exec->reply, -EINVAL, "watch: takes keys, not ids");
        prefixes[i] = request->inodes[i].name;
        int rc = prefixes[i].len ? key_check(prefixes[i], &reason) : 0;
        if (rc < 0)
            return kv_reply_fail(exec->reply, rc, "watch: the key '%.*s' %s",
                                 prefixes[i].len < 200 ? (int)prefixes[i].len : 200, prefixes[i].data, reason);
    }
    return 0;
}

static int defer_watch(struct exec *exec, const struct watch_query *query, struct watch_request **ret_watch)
{
    struct watches *watches = exec->store->watches;
    if (watches->waiting_bytes + watch_bytes(query) > WATCH_WAITING_BYTES_MAX)
        return kv_reply_fail(exec->reply, KV_BUSY,
                             "watch: the waiting requests have reached their memory limit of %u bytes; try again later",
                             WATCH_WAITING_BYTES_MAX);
    struct watch_request *watch = watch_new(watches, query);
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

static int wait_for_events(struct exec *exec, const struct watch_query *query)
{
    struct watches *watches = exec->store->watches;
    struct watch_request *watch = NULL;
    int rc = defer_watch(exec, query, &watch);
    if (!watch)
        return rc;
    watches->matched = history_tail(&watches->store->state.history);
    watches->matched_index = watches->store->state.history.index;
    TAILQ_INSERT_TAIL(&watches->waiting, watch, list);
    for (size_t i = 0; i < query->count; i++) {
        watch->entries[i].watch = watch;
        RB_INSERT(watch_entries, &watches->entries, &watch->entries[i]);
    }
    watches->count++;
    return 0;
}

/* Queues the request as a bulk reply if it is far behind, because many such watchers may arrive in one event-loop
 * iteration. Returns false if the request gets an immediate reply. */
static bool defer_if_bulk(struct exec *exec, const struct watch_query *query)
{
    struct history *history = &exec->store->state.history;
    struct history_cursor cursor;
    struct watch_request *watch = NULL;
    if (!exec->session->may_yield || history_find(history, query->since, &cursor) < 0 || !is_bulk(history, cursor))
        return false;
    (void)defer_watch(exec, query, &watch);
    exec->reply->error = 0;
    if (!watch)
        return false;
    watch->deferred.is_bulk = true;
    deferred_ready(&watch->deferred);
    return true;
}

/* Finds the start for a watcher that is new to this shard: just before the first migration marker after the watcher's
 * map version. */
static int find_first_marker(struct exec *exec, uint64_t *ret_since)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct history *history = &exec->store->state.history;
    uint64_t version = exec->request->map_version;
    struct history_cursor cursor = {history->first, 0};
    struct history_event event;
    if (ownership->map && ownership->since <= version) {
        *ret_since = history->index;
        return 0;
    }
    while (history_next(history, &cursor, &event) > 0) {
        if (event.kind != HISTORY_MARKER || event.index <= ownership->join_version ||
            history_marker_of(&event).map <= version)
            continue;
        if (history_marker_of(&event).previous > version)
            break;
        *ret_since = event.index - 1;
        return 0;
    }
    return kv_reply_fail(exec->reply, -ERANGE,
                         "watch: the events of shard %u since it received slots are gone; read the keys again and "
                         "watch from there, or keep more (watch-history)",
                         ownership->number);
}

/* Rejects a single-shard watcher that has reached the point where slots migrated away from this shard. */
static int check_not_migrated(struct exec *exec, const struct watch_query *query)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    struct history *history = &exec->store->state.history;
    struct history_cursor cursor;
    struct history_event event;
    if (history_find(history, query->since, &cursor) < 0 || history_next(history, &cursor, &event) <= 0 ||
        !ends_at(query, &event))
        return 0;
    if (!ownership->map)
        return kv_reply_fail(
            exec->reply, -ERANGE,
            "watch: after index %llu keys were on other shards; read the keys again and watch from there",
            (unsigned long long)query->since);
    kv_reply_fail(exec->reply, KV_MOVED,
                  "watch: slots have migrated after index %llu; watch all shards, with the option map",
                  (unsigned long long)query->since);
    exec->reply->routing_version = ownership->map->version;
    return KV_MOVED;
}

/* Sets the index after which the reply starts. */
static int find_since(struct exec *exec, struct watch_query *query)
{
    enum kv_option given = exec->request->options & (KV_OPT_SINCE | KV_OPT_HISTORY | KV_OPT_MAP);
    if (exec->request->options & KV_OPT_CURSOR && !(given & KV_OPT_SINCE))
        return kv_reply_fail(exec->reply, -ERANGE,
                             "watch: a cursor is a position among several shards, but this is one node; read the keys "
                             "again and watch from there");
    if (given == (KV_OPT_SINCE | KV_OPT_MAP) && query->since == 0 && exec->request->map_version)
        return find_first_marker(exec, &query->since);
    return query->wants_markers ? 0 : check_not_migrated(exec, query);
}

static bool is_known_id(const struct watches *watches, uint64_t id)
{
    for (size_t i = 0; id && i < HISTORY_FORMER_IDS_MAX; i++)
        if (id == watches->former_ids[i])
            return true;
    return id == watches->id;
}

/* Replies with the events after the option `since`, or defers the reply until there are some. Fails with -ERANGE if the
 * history lacks some of those events, so that a watcher never misses one unknowingly. */
int exec_WATCH(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct watches *watches = exec->store->watches;
    struct bytes prefixes[WATCH_PREFIXES_MAX] = {{"", 0}};

    if (!watches || !watches->store->state.history.max)
        return kv_reply_fail(exec->reply, -ENOTSUP,
                             "watch: this node keeps no history of changes; enable it with the setting watch-history");
    if (request->inode_count > WATCH_PREFIXES_MAX)
        return kv_reply_fail(exec->reply, -E2BIG, "watch: %zu keys, at most %d in one request", request->inode_count,
                             WATCH_PREFIXES_MAX);
    int rc = check_prefixes(exec, prefixes);
    if (rc < 0)
        return rc;

    struct watch_query query = {.session = exec->session,
                                .since = request->options & KV_OPT_SINCE ? request->offset
                                                                         : watches->store->state.history.index,
                                .limit = request->options & KV_OPT_LIMIT ? request->limit : LISTING_DEFAULT,
                                .wants_markers = request->options & KV_OPT_MAP,
                                .is_long = request->options & KV_OPT_LONG,
                                .count = request->inode_count ? request->inode_count : 1,
                                .prefixes = prefixes};
    query.limit = query.limit < LISTING_MAX ? query.limit : LISTING_MAX;

    rc = check_perms(&query, exec->reply);
    if (rc == 0 && query.is_long)
        rc = close_watchers_add(exec, prefixes, query.count);
    if (rc < 0)
        return rc;

    /* Indexes may be reused after a restart, so an index is valid only in the history that it came from. */
    uint64_t named = public_id(request->if_version);
    if (request->options & KV_OPT_HISTORY && !is_known_id(watches, named))
        return kv_reply_fail(exec->reply, -ERANGE,
                             "watch: the store has started a new history, in which index %llu is not valid; read the "
                             "keys again and watch from there",
                             (unsigned long long)query.since);

    rc = find_since(exec, &query);
    if (rc < 0 || defer_if_bulk(exec, &query))
        return rc;

    /* Only a request with `since` waits for events. One without it asks for the index from which to start. */
    rc = build_reply(watches, &query, exec->reply, &exec->read_version);
    if (rc == 1 && request->options & KV_OPT_SINCE)
        return wait_for_events(exec, &query);

    /* A watcher that reads the reported keys through a mount must not find the old data in its cache. Without
     * `since`, the reply reports no write. */
    if (rc >= 0 && request->options & KV_OPT_SINCE && exec->store->coherence)
        coherence_await_visible(exec->store->coherence);
    return rc < 0 ? rc : 0;
}

/* --- setup --- */

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct watches *watches = container_of(source, struct watches, info);
    fields_gauge(fields, "watch.waiting", watches->count, "Blocked watch requests.");
    fields_counter(fields, "watch.events", watches->store->state.history.events, "Events recorded.");
    fields_gauge(fields, "watch.oldest_index", watches->store->state.history.floor,
                 "The lowest index from which a watch can continue.");
    fields_gauge(fields, "watch.memory_bytes", history_memory_bytes(&watches->store->state.history),
                 "Memory used by the event history.");
}

int watches_open(struct watches *watches, struct store *store, uint64_t history_bytes, uint64_t id)
{
    *watches =
        (struct watches){.store = store, .id = public_id(id), .sink = {NULL, on_end, NULL}, .info = {.add = add_info}};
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

void watches_close(struct watches *watches)
{
    CHECK(watches->count == 0);
    buf_close(&watches->watched_keys);
}

void watches_resume(struct watches *watches, uint64_t id, const uint64_t former_ids[HISTORY_FORMER_IDS_MAX])
{
    watches->id = public_id(id);
    for (size_t i = 0; i < HISTORY_FORMER_IDS_MAX; i++)
        watches->former_ids[i] = public_id(former_ids[i]);
}

void watches_set_id(struct watches *watches, uint64_t id)
{
    if (public_id(id) == watches->id)
        return;
    watches_wake_all(watches);
    memmove(&watches->former_ids[1], &watches->former_ids[0], sizeof watches->former_ids - sizeof watches->id);
    watches->former_ids[0] = watches->id;
    watches->id = public_id(id);
}

void watches_wake_session(struct session *session)
{
    struct deferred *deferred;
    LIST_FOREACH(deferred, &session->deferred.all, in_session)
        if (deferred->kind == &watch_kind && !deferred->ready)
            wake((struct watch_request *)deferred, ((struct watch_request *)deferred)->watches->matched_index);
}

void watches_wake_all(struct watches *watches)
{
    wake_all(&(struct event_matcher){.watches = watches, .index = watches->matched_index});
}
