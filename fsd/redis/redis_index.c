/* No doubtful key is checked in the background, so a busy writer causes no traffic to the server by itself. Names that
 * are reported and deleted again would accumulate, however. Like a garbage collector, the index therefore requests a
 * background scan when it has grown by a quarter since the last one.
 */
#include "fsd/redis/redis_index.h"

#include "fsd/redis/name_query.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"
#include "kvcore/redis_client/redis_tracker.h"

#include <stdlib.h>
#include <sys/queue.h>

enum {
    RESCAN_MS = 3600 * 1000,
    GROWTH_KEYS_MIN = 16384,  /* before growth causes a scan */
    SWEEP_SLICE_NODES = 2048, /* in one iteration of the loop */
    QUERY_REQUESTS_MAX = 256, /* TYPE commands in flight for one query */
    REQUESTS_MAX = 4096,      /* beyond this many in all, each query has only one in flight */
};

struct type_request {
    LIST_ENTRY(type_request) link;
    struct redis_index_query *query;
    struct redis_pending *pending;
    size_t check;
};

struct redis_index_query {
    TAILQ_ENTRY(redis_index_query) link;
    struct query_list *list; /* the index's `waiting` or `runnable` */
    struct redis_index *index;
    struct name_query state;
    struct redis_barrier barrier;
    bool is_in_barrier, has_begun_round;
    LIST_HEAD(, type_request) requests;
    size_t request_count;
    redis_index_on_result *on_result;
    void *user;
};

TAILQ_HEAD(query_list, redis_index_query);

struct redis_index {
    uv_idle_t idle; /* runs the sweep and the runnable queries */
    struct redis_client *client;
    struct redis_tracker *tracker;
    struct redis_index_options options;
    struct name_tree tree;
    struct query_list waiting, runnable;
    size_t request_count;
    size_t rescan_key_count; /* SIZE_MAX while a scan or its sweep is in progress */
    bool is_closing, has_logged_long_key;
    bool lacks_names, scan_lacks_names; /* memory ran out: since the last complete scan began, or the current one */
};

static void on_idle(uv_idle_t *idle);

static uint64_t now_ns(void) { return (uint64_t)clock_real_ns(clock_system()); }

/* --- queries --- */

static void move_query(struct redis_index_query *query, struct query_list *list)
{
    if (query->list)
        TAILQ_REMOVE(query->list, query, link);
    query->list = list;
    if (list)
        TAILQ_INSERT_TAIL(list, query, link);
    if (list == &query->index->runnable)
        uv_idle_start(&query->index->idle, on_idle);
}

static void free_request(struct type_request *request)
{
    LIST_REMOVE(request, link);
    request->query->request_count--;
    request->query->index->request_count--;
    free(request);
}

static void detach_query(struct redis_index_query *query)
{
    for (struct type_request *request = LIST_FIRST(&query->requests), *next; request; request = next) {
        next = LIST_NEXT(request, link);
        redis_client_cancel(request->pending);
        free_request(request);
    }
    redis_barrier_cancel(&query->barrier);
    move_query(query, NULL);
}

void redis_index_cancel(struct redis_index_query *query)
{
    detach_query(query);
    name_query_close(&query->state);
    free(query);
}

static void finish_query(struct redis_index_query *query, int error, const char *message)
{
    const struct name_query *state = &query->state;
    struct redis_index_result result = {error, message, state->info, state->entries, error ? 0 : state->count};
    detach_query(query);
    query->on_result(query->user, &result);
    redis_index_cancel(query);
}

static void advance_query(struct redis_index_query *query);

static void on_barrier(struct redis_barrier *barrier, int error, const char *message)
{
    struct redis_index_query *query = container_of(barrier, struct redis_index_query, barrier);
    query->is_in_barrier = false;
    if (error)
        finish_query(query, error, message);
    else
        advance_query(query);
}

static void on_type_reply(void *user, const struct redis_reply *reply)
{
    struct type_request *request = user;
    struct redis_index_query *query = request->query;
    size_t check = request->check;
    free_request(request);
    bool is_forbidden = redis_reply_is_error(reply, "NOPERM");
    if (reply->error && !is_forbidden) {
        finish_query(query, reply->error, reply->message);
    } else if (!is_forbidden && reply->item.type != RESP_TYPE_SIMPLE && reply->item.type != RESP_TYPE_BULK) {
        finish_query(query, -EPROTO, "the server's reply to TYPE is not a string");
    } else {
        name_query_record(&query->state, check, is_forbidden ? KEY_TYPE_FORBIDDEN : key_type_parse(reply->item.text));
        advance_query(query);
    }
}

static int send_check(struct redis_index_query *query, size_t check, struct bytes path)
{
    struct redis_index *index = query->index;
    char space[KEY_BYTES_MAX];
    struct bytes key;
    if (!key_view_to_key(&index->options.view, path, space, &key)) {
        name_query_record(&query->state, check, KEY_TYPE_NONE);
        return 0;
    }
    struct type_request *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (struct type_request){.query = query, .check = check};
    struct redis_request command = {
        .commands = &REDIS_ARGS(bytes_of("TYPE"), key), .count = 1, .key = key, .is_idempotent = true};
    int rc = redis_client_submit(index->client, &command, on_type_reply, request, &request->pending);
    if (rc < 0) {
        free(request);
        return rc;
    }
    LIST_INSERT_HEAD(&query->requests, request, link);
    query->request_count++;
    index->request_count++;
    return 0;
}

static bool may_send(const struct redis_index_query *query)
{
    return !query->request_count ||
           (query->request_count < QUERY_REQUESTS_MAX && query->index->request_count < REQUESTS_MAX);
}

/* Sends what the current round still needs. */
static int send_round(struct redis_index_query *query)
{
    if (!query->has_begun_round && query->state.needs_barrier) {
        query->is_in_barrier = true;
        redis_tracker_barrier(query->index->tracker, &query->barrier);
    }
    query->has_begun_round = true;
    int rc = 0;
    size_t check;
    for (struct bytes path; rc == 0 && may_send(query) && name_query_next_check(&query->state, &check, &path);)
        rc = send_check(query, check, path);
    return rc;
}

static void advance_query(struct redis_index_query *query)
{
    struct redis_index *index = query->index;
    move_query(query, &index->waiting);
    int rc = send_round(query);
    if (rc == 0 && (query->is_in_barrier || query->request_count))
        return;
    if (rc == 0 && !name_tree_blocks_queries(&index->tree)) {
        rc = index->lacks_names ? -ENOMEM : name_query_step(&query->state);
        query->has_begun_round = false;
        if (query->state.needs_scan)
            redis_tracker_rescan(index->tracker);
    }
    if (rc < 0)
        finish_query(query, rc, rc == -ENOMEM ? "out of memory for the index of names" : "too many pending requests");
    else if (query->state.is_done)
        finish_query(query, 0, "");
    else
        move_query(query, &index->runnable);
}

int redis_index_list(struct redis_index *index, struct bytes path, uint64_t after, size_t max,
                     redis_index_on_result *on_result, void *user, struct redis_index_query **ret_query)
{
    if (index->is_closing)
        return -ECANCELED;
    struct redis_index_query *query = malloc(sizeof *query);
    if (!query)
        return -ENOMEM;
    *query =
        (struct redis_index_query){.index = index, .barrier.on_done = on_barrier, .on_result = on_result, .user = user};
    int rc = name_query_init(&query->state, &index->tree, path, after, max);
    if (rc < 0) {
        redis_index_cancel(query);
        return rc;
    }
    move_query(query, &index->runnable);
    *ret_query = query;
    return 0;
}

int redis_index_lookup(struct redis_index *index, struct bytes path, redis_index_on_result *on_result, void *user,
                       struct redis_index_query **ret_query)
{
    return redis_index_list(index, path, 0, 0, on_result, user, ret_query);
}

static bool is_current(const struct redis_index *index)
{
    return !index->is_closing && redis_tracker_is_current(index->tracker) && !name_tree_blocks_queries(&index->tree) &&
           !index->lacks_names;
}

bool redis_index_is_tracking(const struct redis_index *index) { return redis_tracker_is_tracking(index->tracker); }

struct name_info redis_index_peek(const struct redis_index *index, struct bytes path)
{
    struct name_info info = name_tree_info(&index->tree, name_tree_find(&index->tree, path));
    if (!is_current(index) || !redis_tracker_is_tracking(index->tracker))
        info.type = KEY_TYPE_UNKNOWN;
    return info;
}

bool redis_index_surely_has_children(const struct redis_index *index, struct bytes path)
{
    const struct name_node *node = name_tree_find(&index->tree, path);
    return is_current(index) && node && name_node_has_certain_child(node);
}

/* --- the tracker's events --- */

static void finish_sweep(struct redis_index *index)
{
    index->rescan_key_count = index->tree.key_count + index->tree.key_count / 4 + GROWTH_KEYS_MIN;
    redis_tracker_pause(index->tracker, false);
}

static void on_idle(uv_idle_t *idle)
{
    struct redis_index *index = idle->data;
    if (index->tree.is_sweeping) {
        name_tree_sweep(&index->tree, SWEEP_SLICE_NODES);
        if (!index->tree.is_sweeping)
            finish_sweep(index);
    }
    /* A query that becomes runnable again waits for the next iteration, so that it cannot stall the loop. */
    size_t count = 0;
    for (struct redis_index_query *query = TAILQ_FIRST(&index->runnable); query; query = TAILQ_NEXT(query, link))
        count++;
    while (count-- && !TAILQ_EMPTY(&index->runnable))
        advance_query(TAILQ_FIRST(&index->runnable));
    if (!index->tree.is_sweeping && TAILQ_EMPTY(&index->runnable))
        uv_idle_stop(idle);
}

static void add_key(struct redis_index *index, struct bytes key, bool is_scanned)
{
    char space[KEY_BYTES_MAX];
    struct bytes path;
    int rc = key_view_to_path(&index->options.view, key, space, &path);
    if (rc == 0)
        rc = is_scanned ? name_tree_add_scanned(&index->tree, path, redis_tracker_is_tracking(index->tracker))
                        : name_tree_add_changed(&index->tree, path, now_ns());
    if (rc == -ENAMETOOLONG && is_scanned && !index->has_logged_long_key) {
        log_warning("a key of %zu bytes is not shown, like any key whose path would exceed %zu bytes", key.len,
                    RESP_PATH_BYTES_MAX);
        index->has_logged_long_key = true;
    }
    if (rc == -ENOMEM)
        index->lacks_names = index->scan_lacks_names = true;
    if (rc == -ENOMEM || index->tree.key_count > index->rescan_key_count)
        redis_tracker_rescan(index->tracker);
}

void redis_index_note_write(struct redis_index *index, struct bytes key)
{
    if (!index->is_closing)
        add_key(index, key, false);
}

static void on_start(void *user, int error, const char *message)
{
    const struct redis_index_options *options = &((struct redis_index *)user)->options;
    options->on_start(options->user, error, message);
}

static void on_scan_begin(void *user)
{
    struct redis_index *index = user;
    index->rescan_key_count = SIZE_MAX;
    index->scan_lacks_names = false;
    name_tree_begin_scan(&index->tree);
}

static void on_key(void *user, struct bytes key) { add_key(user, key, true); }

static void on_scan_end(void *user, bool is_complete)
{
    struct redis_index *index = user;
    index->lacks_names = index->scan_lacks_names;
    name_tree_end_scan(&index->tree, is_complete);
    if (!index->tree.is_sweeping) {
        finish_sweep(index);
        return;
    }
    redis_tracker_pause(index->tracker, true);
    uv_idle_start(&index->idle, on_idle);
}

static void on_change(void *user, struct bytes key) { add_key(user, key, false); }

static void on_reset(void *user) { name_tree_reset(&((struct redis_index *)user)->tree, now_ns()); }

int redis_index_new(uv_loop_t *loop, struct redis_client *client, const struct redis_index_options *options,
                    struct redis_index **ret_index)
{
    static const struct redis_tracker_handler handler = {.on_start = on_start,
                                                         .on_scan_begin = on_scan_begin,
                                                         .on_key = on_key,
                                                         .on_scan_end = on_scan_end,
                                                         .on_change = on_change,
                                                         .on_reset = on_reset};
    struct redis_tracker_options tracker_options = {.prefix = options->view.prefix, .rescan_ms = RESCAN_MS};
    struct redis_index *index = malloc(sizeof *index);
    if (!index)
        return -ENOMEM;
    *index = (struct redis_index){.client = client, .options = *options, .rescan_key_count = SIZE_MAX};
    int rc = name_tree_init(&index->tree, random_nonzero(), now_ns());
    if (rc == 0)
        rc = redis_tracker_new(loop, client, &tracker_options, &handler, index, &index->tracker);
    if (rc < 0) {
        name_tree_close(&index->tree);
        free(index);
        return rc;
    }
    TAILQ_INIT(&index->waiting);
    TAILQ_INIT(&index->runnable);
    uv_idle_init(loop, &index->idle);
    index->idle.data = index;
    *ret_index = index;
    return 0;
}

static void on_idle_closed(uv_handle_t *idle)
{
    struct redis_index *index = idle->data;
    name_tree_close(&index->tree);
    free(index);
}

void redis_index_free(struct redis_index *index)
{
    if (!index)
        return;
    index->is_closing = true;
    for (struct redis_index_query *query;
         (query = TAILQ_FIRST(&index->waiting)) || (query = TAILQ_FIRST(&index->runnable));)
        finish_query(query, -ECANCELED, "the mount is shutting down");
    redis_tracker_free(index->tracker);
    uv_close((uv_handle_t *)&index->idle, on_idle_closed);
}
