/* The main loop of an import from Redis.
 *
 * The copy has *caught up* when a complete scan has ended since the last lost report, a barrier has then delivered all
 * acknowledged changes, and every key queued by then has been copied. A signal asks for one more such point, and the
 * copy ends there. The comparison (redis_verify.c) follows.
 *
 * Reports are lost in a reconnection or a failover. The epoch then advances, and the next scan queues every key again.
 * After the scan, so is every stored key that it has not found: reading such a key shows that it is gone.
 *
 * The report of a flush does not name the database. The import then reads one stored key, the *sample*. A flush of its
 * own database has removed that key, so it is either missing or has been created again, which a later barrier delivers
 * as a change. Only then are all keys read again.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/log.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/redis_client/redis_tracker.h"
#include "kvcore/tls/tls.h"

#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>

enum {
    TICK_MS = 100,
    PAUSE_FACTOR = 9, /* once caught up, the pause after a round is this many times as long as the round */
    PAUSE_MS_MAX = 5000,
    SECOND_SIGNAL_MS = 1000, /* timeout(1) and some supervisors deliver one signal twice */
};

struct import_run {
    struct redis_import import;
    struct redis_tracker *tracker;
    struct redis_barrier barrier;
    uv_timer_t timer;
    uv_signal_t signals[2];
    int64_t signal_ms, next_barrier_ms, pause_end_ms;
    uint64_t total_keys; /* for the progress bar; 0 if unknown */
    uint64_t mark;       /* if has_mark, the sequence number of the last key that must be copied to catch up */
    uint32_t scan_epoch; /* in which the current scan began */
    struct buf sample;
    bool has_sample, barrier_covers_sample;
    bool has_started, has_signal;
    bool has_mark, needs_scan, awaits_barrier, is_caught_up, is_scan_incomplete;
};

static void wake(struct import_run *run) { cli_wake(run->import.copy->cli); }

/* --- events --- */

static void on_start(void *user, int error, const char *message)
{
    struct import_run *run = user;
    struct errmsg errmsg;
    if (error == KV_TLS) { /* the message names the options of the store's connection */
        errmsg_set(&errmsg, error, "%s (for Redis, use --redis-ca-cert-file, --redis-cert-file and --redis-key-file)",
                   message);
        message = errmsg.text;
    }
    if (error)
        redis_import_fail(&run->import, redis_import_exit_code(error), "%s", message);
    run->has_started = true;
    wake(run);
}

static void on_size(void *user, const struct redis_reply *reply)
{
    struct import_run *run = user;
    if (!reply->error && reply->item.integer > 0)
        run->total_keys += (uint64_t)reply->item.integer;
}

static void on_scan_start(void *user, int error, const char *message)
{
    struct import_run *run = user;
    const struct redis_primary *primaries;
    size_t count = redis_client_primaries(run->import.client, &primaries);
    on_start(run, error, message);
    for (size_t i = 0; i < count && run->import.copy->progress.enabled && !*run->import.options->prefix; i++) {
        struct redis_request size = {
            .commands = &REDIS_ARGS(bytes_of("DBSIZE")), .count = 1, .primary = primaries[i].id};
        (void)redis_client_submit(run->import.client, &size, on_size, run, NULL);
    }
}

static void require_scan(struct import_run *run)
{
    run->import.keys.epoch++;
    run->needs_scan = true;
    run->has_mark = run->is_caught_up = false;
}

static void note_missed_changes(struct import_run *run)
{
    if (run->is_caught_up)
        redis_import_note(&run->import, "changes may have been missed, so all keys are copied again");
}

static void on_reset(void *user)
{
    note_missed_changes(user);
    require_scan(user);
}

/* A flush creates no keys, so no scan is needed. */
static void queue_all_keys(struct import_run *run)
{
    run->has_sample = false;
    if (!run->import.keys.keys.count)
        return;
    note_missed_changes(run);
    import_keys_push_all(&run->import.keys);
    run->has_mark = run->is_caught_up = false;
    wake(run);
}

static void on_flush(void *user)
{
    struct import_run *run = user;
    struct import_keys *keys = &run->import.keys;
    struct import_key *sample =
        run->has_sample ? import_keys_find(keys, buf_bytes(&run->sample)) : import_keys_find_idle(keys);
    if (!sample || redis_client_is_cluster(run->import.client)) { /* the sample may be on another node */
        queue_all_keys(run);
        return;
    }
    run->sample.len = 0;
    CHECK(buf_append(&run->sample, sample->name, sample->len) == 0);
    run->has_sample = true;
    run->barrier_covers_sample = false;
    import_keys_push(keys, sample);
    wake(run);
}

/* Runs between rounds. Returns whether the sample has been read and found, and now awaits a barrier. */
static bool check_sample(struct import_run *run)
{
    if (!run->has_sample)
        return false;
    const struct import_key *sample = import_keys_find(&run->import.keys, buf_bytes(&run->sample));
    if (!sample || sample->stored == IMPORTED_NOTHING)
        queue_all_keys(run);
    return run->has_sample && !sample->is_queued;
}

/* A key that was read between a reset and this scan may have changed without a report, so the epoch advances again. */
static void on_scan_begin(void *user)
{
    struct import_run *run = user;
    if (!redis_tracker_is_tracking(run->tracker) || run->scan_epoch != run->import.keys.epoch)
        run->import.keys.epoch++;
    run->scan_epoch = run->import.keys.epoch;
}

static void queue_key(struct import_run *run, struct bytes name)
{
    import_keys_push(&run->import.keys, import_keys_get(&run->import.keys, name));
    if (run->import.keys.queued >= IMPORT_SCAN_AHEAD_KEYS)
        redis_tracker_pause(run->tracker, true);
    wake(run);
}

static void on_key(void *user, struct bytes name)
{
    struct import_run *run = user;
    const struct import_key *key = import_keys_find(&run->import.keys, name);
    if (!key || key->epoch != run->import.keys.epoch)
        queue_key(run, name);
}

static void on_change(void *user, struct bytes name)
{
    struct import_run *run = user;
    if (run->has_sample && bytes_equal(name, buf_bytes(&run->sample)))
        queue_all_keys(run);
    if (run->import.keys.queued < IMPORT_QUEUE_KEYS_MAX || import_keys_find(&run->import.keys, name)) {
        queue_key(run, name);
    } else if (run->scan_epoch == run->import.keys.epoch) { /* otherwise a scan is about to begin */
        on_reset(run);
        redis_tracker_rescan(run->tracker);
    }
}

static void on_scan_end(void *user, bool is_complete)
{
    struct import_run *run = user;
    struct import_keys *keys = &run->import.keys;
    run->is_scan_incomplete = !is_complete;
    if (!run->import.options->follows) {
        run->needs_scan = false;
    } else if (is_complete && run->scan_epoch == keys->epoch) {
        import_keys_push_stale(keys);
        run->needs_scan = false;
    }
    run->next_barrier_ms = 0;
    wake(run);
}

/* While a scan is still needed, a barrier serves only to detect that the source is down. */
static void on_barrier(struct redis_barrier *barrier, int error, const char *message)
{
    struct import_run *run = container_of(barrier, struct import_run, barrier);
    run->awaits_barrier = false;
    run->next_barrier_ms = clock_now_ms() + TICK_MS;
    run->has_mark = !error && !run->needs_scan && !run->is_caught_up;
    run->has_sample &= error || !run->barrier_covers_sample;
    run->mark = run->import.keys.sequence;
    bool may_be_paused = error == -ETIMEDOUT && run->import.keys.queued;
    if (error && !may_be_paused && (!redis_import_retries(&run->import) || redis_error_is_permanent(error)))
        redis_import_fail(&run->import, redis_import_exit_code(error), "%s; the copy is incomplete", message);
    wake(run);
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct import_run *run = handle->data;
    struct copy *copy = run->import.copy;
    progress_clear(&copy->progress);
    if (run->import.is_stopping) {
        if (clock_now_ms() - run->signal_ms < SECOND_SIGNAL_MS)
            return;
        cli_error(copy->cli, "interrupted; the %s is incomplete", redis_import_task(&run->import));
        signal(number, SIG_DFL);
        raise(number);
    }
    cli_error(copy->cli, "copying the remaining changes and comparing all keys; a second signal aborts");
    run->import.is_stopping = true;
    run->signal_ms = clock_now_ms();
    run->has_signal = true;
    wake(run);
}

static void on_tick(uv_timer_t *timer) { wake(timer->data); }

/* --- the loop --- */

static void show_progress(struct import_run *run)
{
    struct copy *copy = run->import.copy;
    double done = (double)(copy->items + copy->failed);
    bool has_bar = !run->is_caught_up && done > 0 && done < (double)run->total_keys;
    progress_show(&copy->progress, copy->items, copy->bytes,
                  has_bar ? (uint64_t)((double)copy->bytes * (double)run->total_keys / done) : 0);
}

/* A key is read as a whole after each change. Without pauses, one large key that changes often would keep the source
 * and the network busy. A full round does not wait, so the import keeps up with any number of changed keys. */
static void copy_or_wait(struct import_run *run)
{
    size_t queued = run->import.keys.queued;
    int64_t begin_ms = clock_now_ms();
    if (!queued || (run->is_caught_up && queued < IMPORT_ROUND_KEYS && begin_ms < run->pause_end_ms)) {
        cli_wait(run->import.copy->cli);
        return;
    }
    redis_copy_round(&run->import);
    int64_t end_ms = clock_now_ms(), pause_ms = (end_ms - begin_ms) * PAUSE_FACTOR;
    run->pause_end_ms = end_ms + (pause_ms < PAUSE_MS_MAX ? pause_ms : PAUSE_MS_MAX);
    show_progress(run);
}

static void check_source(struct redis_import *import)
{
    struct redis_source_state state = {0};
    redis_source_check(import, &state);
    buf_close(&state.identity);
}

/* The check comes first, so that the last changes are not copied from a primary that has been replaced. */
static void begin_last_copy(struct import_run *run)
{
    run->has_signal = false;
    check_source(&run->import);
    redis_barrier_cancel(&run->barrier);
    run->awaits_barrier = run->has_mark = run->is_caught_up = false;
    if (!redis_tracker_is_tracking(run->tracker) && run->scan_epoch == run->import.keys.epoch) {
        require_scan(run);
        redis_tracker_rescan(run->tracker);
    }
}

static void copy_keys(struct import_run *run)
{
    struct redis_import *import = &run->import;
    struct copy *copy = import->copy;
    while (import->exit_code == EXIT_OK) {
        if (run->has_signal) {
            begin_last_copy(run);
            continue;
        }
        bool has_read_sample = check_sample(run);
        const struct import_key *first = TAILQ_FIRST(&import->keys.queue);
        if (!import->options->follows && !run->needs_scan && !first)
            return;
        if (run->has_mark && (!first || first->sequence > run->mark)) {
            if (!redis_import_retries(import))
                return;
            redis_import_note(import, "caught up with %s (%" PRIu64 " keys); following changes until SIGINT or SIGTERM",
                              import->options->url.text, copy->items);
            run->has_mark = false;
            run->is_caught_up = true;
        }
        if ((!run->is_caught_up || has_read_sample) && !run->has_mark && !run->awaits_barrier &&
            clock_now_ms() >= run->next_barrier_ms && (import->options->follows || run->needs_scan)) {
            run->awaits_barrier = true;
            run->barrier_covers_sample = has_read_sample;
            redis_tracker_barrier(run->tracker, &run->barrier);
        }
        redis_tracker_pause(run->tracker, import->keys.queued >= IMPORT_SCAN_AHEAD_KEYS);
        copy_or_wait(run);
    }
}

/* SIGINT is caught even if it was inherited as ignored: a script that starts the import with & ends it that way. */
static void start_handles(struct import_run *run, uv_loop_t *loop)
{
    uv_timer_init(loop, &run->timer);
    run->timer.data = run;
    uv_timer_start(&run->timer, on_tick, TICK_MS, TICK_MS);
    for (int i = 0; i < 2; i++) {
        CHECK(uv_signal_init(loop, &run->signals[i]) == 0);
        run->signals[i].data = run;
        if (run->import.options->follows)
            uv_signal_start(&run->signals[i], on_signal, i ? SIGTERM : SIGINT);
    }
}

static void close_handles(struct import_run *run, uv_loop_t *loop)
{
    uv_close((uv_handle_t *)&run->timer, NULL);
    for (int i = 0; i < 2; i++)
        uv_close((uv_handle_t *)&run->signals[i], NULL);
    uv_run(loop, UV_RUN_NOWAIT);
}

static void run_copy(struct import_run *run)
{
    static const struct redis_tracker_handler handler = {.on_start = on_scan_start,
                                                         .on_scan_begin = on_scan_begin,
                                                         .on_key = on_key,
                                                         .on_scan_end = on_scan_end,
                                                         .on_change = on_change,
                                                         .on_flush = on_flush,
                                                         .on_reset = on_reset};
    struct redis_import *import = &run->import;
    struct cli *cli = import->copy->cli;
    const struct redis_tracker_options options = {.prefix = bytes_of(import->options->prefix),
                                                  .scans_once = !import->options->follows,
                                                  .is_untracked = !import->options->follows,
                                                  .timeout_ms = cli->timeout_ms};
    check_source(import);
    CHECK(redis_tracker_new(cli->loop, import->client, &options, &handler, run, &run->tracker) == 0);
    copy_keys(run);
    redis_tracker_free(run->tracker);
    if (!import->options->follows && run->is_scan_incomplete)
        redis_import_fail(
            import, EXIT_FAILED,
            "slots have moved during the scan, so keys may be missing; repeat the import, or use --follow");
}

static int run_with_source(struct import_run *run)
{
    struct redis_import *import = &run->import;
    struct cli *cli = import->copy->cli;
    const struct redis_client_options client = {
        .url = &import->options->url, .tls = import->tls, .name = "kv-import", .on_start = on_start, .user = run};
    start_handles(run, cli->loop);
    int rc = batch_init(&import->batch, cli, IMPORT_ROUND_KEYS);
    if (rc == 0)
        rc = redis_client_new(cli->loop, &client, &import->client);
    if (rc < 0)
        redis_import_fail(import, EXIT_FAILED, "cannot connect to Redis: %s", error_text(rc));
    for (int64_t begin_ms = clock_now_ms(); import->exit_code == EXIT_OK && !run->has_started; cli_wait(cli))
        if (cli->timeout_ms && clock_now_ms() - begin_ms >= cli->timeout_ms)
            redis_import_fail(import, EXIT_UNREACHABLE, "timed out connecting to %s", import->options->url.text);
    if (import->exit_code == EXIT_OK && redis_import_writes(import->options))
        run_copy(run);
    if (import->exit_code == EXIT_OK)
        redis_verify_run(import);
    progress_clear(&import->copy->progress);
    redis_client_free(import->client);
    redis_sink_close(import);
    close_handles(run, cli->loop);
    return import->exit_code == EXIT_OK && import->copy->failed ? EXIT_NO : import->exit_code;
}

int redis_import_run(struct copy *copy, struct redis_import_options *options)
{
    struct errmsg errmsg;
    struct tls *tls = NULL;
    if (redis_url_resolve(&options->url, &options->connection, &errmsg) < 0 ||
        (options->url.is_secure && tls_new(&options->connection.tls, TLS_CLIENT, &tls, &errmsg) < 0)) {
        cli_error(copy->cli, "%s", errmsg.text);
        return EXIT_FAILED;
    }
    log_set_level(LOG_LEVEL_WARNING);
    struct import_run *run = calloc(1, sizeof *run);
    CHECK(run);
    run->import.copy = copy;
    run->import.options = options;
    run->import.has_noted_databases = options->is_file;
    run->import.tls = tls;
    run->barrier.on_done = on_barrier;
    run->needs_scan = true;
    import_keys_init(&run->import.keys);
    int exit_code = run_with_source(run);
    import_keys_close(&run->import.keys);
    buf_close(&run->import.without_hpttl);
    buf_close(&run->sample);
    free(run);
    tls_free(tls);
    return exit_code;
}
