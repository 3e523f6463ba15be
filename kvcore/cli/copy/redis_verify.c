/* Compares the store with Redis: the last step of every import, and the only step of --verify. It writes nothing.
 *
 *   1. check the source (redis_source.c)
 *   2. compare each key of a new scan, and each key that the import has stored and the scan has not found
 *   3. compare each key again that Redis has reported as changed meanwhile, or all keys after a flush
 *   4. for --verify, list the target directory for files that no key has accounted for
 *   5. check the source again; a failover, a restart, SWAPDB or a moved slot invalidates the scan
 *
 * A round of the comparison is a round of the copy whose writes are replaced by reads (redis_sink.c), so both map keys
 * in the same way. Reports wait until step 3, because writes to other databases are reported too, and would otherwise
 * keep the scan from ending.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/cli/common/listing.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/redis_client/redis_tracker.h"

#include <inttypes.h>
#include <sys/stat.h>

struct comparison {
    struct redis_import *import;
    struct redis_tracker *tracker;
    struct redis_barrier barrier;
    bool awaits_barrier, has_flush;
    struct import_keys reported;
    uint64_t compared; /* for the progress line */
};

/* --- keys --- */

static void on_key(void *user, struct bytes name)
{
    struct comparison *comparison = user;
    struct import_keys *keys = &comparison->import->keys;
    const struct import_key *key = import_keys_find(keys, name);
    if (!key || key->epoch != keys->epoch)
        import_keys_push(keys, import_keys_get(keys, name));
    redis_tracker_pause(comparison->tracker, keys->queued >= IMPORT_SCAN_AHEAD_KEYS);
}

/* `is_complete` is also false if slots moved before the scan and the client noticed that late. redis_verify_run detects
 * a migration during the scan by comparing the state of the source. */
static void on_scan_end(void *user, bool is_complete)
{
    (void)is_complete;
    import_keys_push_stale(&((struct comparison *)user)->import->keys);
}

static void on_change(void *user, struct bytes name)
{
    struct comparison *comparison = user;
    struct import_keys *reported = &comparison->reported;
    if (reported->queued >= IMPORT_QUEUE_KEYS_MAX) /* further reports compete with the scan */
        reported = &comparison->import->keys;
    if (reported->queued < IMPORT_QUEUE_KEYS_MAX)
        import_keys_push(reported, import_keys_get(reported, name));
    else
        redis_import_fail(comparison->import, EXIT_FAILED,
                          "keys change faster than they are compared; stop the applications that write to Redis, and "
                          "run kv import --verify");
}

/* Redis does not report which database it has flushed. */
static void on_flush(void *user) { ((struct comparison *)user)->has_flush = true; }

static void on_reset(void *user)
{
    redis_import_fail(((struct comparison *)user)->import, EXIT_FAILED,
                      "the connection to Redis broke, or its primaries or all its data were replaced, during the "
                      "comparison; run kv import --verify");
}

static void on_barrier(struct redis_barrier *barrier, int error, const char *message)
{
    struct comparison *comparison = container_of(barrier, struct comparison, barrier);
    struct redis_import *import = comparison->import;
    comparison->awaits_barrier = error == -ETIMEDOUT && import->keys.queued; /* the scan may have been paused */
    if (comparison->awaits_barrier)
        redis_tracker_barrier(comparison->tracker, barrier);
    else if (error)
        redis_import_fail(import, redis_import_exit_code(error), "%s; the comparison is incomplete", message);
    cli_wake(import->copy->cli);
}

/* Returns once the scan has ended, the changes up to this call have been reported, and the queue is empty. */
static void compare_queue(struct comparison *comparison)
{
    struct redis_import *import = comparison->import;
    comparison->awaits_barrier = true;
    redis_barrier_cancel(&comparison->barrier);
    redis_tracker_barrier(comparison->tracker, &comparison->barrier);
    while (import->exit_code == EXIT_OK && (comparison->awaits_barrier || import->keys.queued)) {
        redis_tracker_pause(comparison->tracker, import->keys.queued >= IMPORT_SCAN_AHEAD_KEYS);
        if (import->keys.queued)
            comparison->compared += redis_copy_round(import);
        else
            cli_wait(import->copy->cli);
        progress_show(&import->copy->progress, comparison->compared, import->copy->bytes, 0);
    }
}

static void compare_keys(struct redis_import *import, bool is_migrating)
{
    static const struct redis_tracker_handler handler = {.on_key = on_key,
                                                         .on_scan_end = on_scan_end,
                                                         .on_change = on_change,
                                                         .on_flush = on_flush,
                                                         .on_reset = on_reset};
    struct cli *cli = import->copy->cli;
    const struct redis_tracker_options options = {
        .prefix = bytes_of(import->options->prefix), .scans_once = true, .timeout_ms = cli->timeout_ms};
    struct comparison comparison = {.import = import, .barrier.on_done = on_barrier};
    CHECK(redis_tracker_new(cli->loop, import->client, &options, &handler, &comparison, &comparison.tracker) == 0);
    import_keys_init(&comparison.reported);
    import->keys.epoch++;
    compare_queue(&comparison);
    compare_queue(&comparison); /* for the reports of changes during the last rounds */
    for (struct import_key *key; (key = import_keys_pop(&comparison.reported));)
        import_keys_push(&import->keys, import_keys_get(&import->keys, import_key_name(key)));
    if (comparison.has_flush)
        import_keys_push_all(&import->keys);
    compare_queue(&comparison);
    if (is_migrating && !redis_tracker_is_tracking(comparison.tracker))
        redis_import_fail(import, EXIT_FAILED,
                          "a slot is in migration and Redis rejects CLIENT TRACKING, so keys may "
                          "be missing; repeat the command after the resharding");
    else if (import->exit_code == EXIT_OK && !redis_tracker_is_tracking(comparison.tracker))
        redis_import_note(import, "Redis rejects CLIENT TRACKING, so a write to a key that had already been compared "
                                  "would not have been noticed");
    redis_tracker_free(comparison.tracker);
    import_keys_close(&comparison.reported);
}

/* --- files that only the store has --- */

/* Returns whether a path below the target is, or for a directory may lead to, a key with the prefix. */
static bool matches_prefix(const struct redis_import *import, struct bytes path, bool is_directory)
{
    struct bytes prefix = bytes_of(import->options->prefix), target = redis_import_target(import), key;
    size_t skipped = target.len ? target.len + 1 : 0;
    struct bytes relative = bytes_make(path.data + skipped, path.len - skipped);
    char in_db[KEY_BYTES_MAX + sizeof "@db1/"], space[KEY_BYTES_MAX];
    unsigned db;
    if (!target.len && resp_db_of_name(relative))
        return false;
    if (!prefix.len || (is_directory && memchr(relative.data, '%', relative.len)))
        return true;
    int len = snprintf(in_db, sizeof in_db, "%s%.*s", target.len ? "@db1/" : "", (int)relative.len, relative.data);
    if ((size_t)len >= sizeof in_db || !resp_path_to_key(bytes_make(in_db, (size_t)len), space, &db, &key))
        key = relative;
    if (is_directory && key.len < prefix.len)
        prefix.len = key.len;
    return key.len >= prefix.len && bytes_equal(bytes_make(key.data, prefix.len), prefix);
}

static void check_file(struct redis_import *import, struct bytes path, const struct kv_entry *entry)
{
    struct bytes key_path = path;
    int64_t soon_ns = clock_real_ns(clock_system()) + EXPIRY_TOLERANCE_MS * 1000000ll;
    if (path.len > entry->name.len && bytes_equal(entry->name, bytes_of(RESP_VALUE_NAME)))
        key_path.len -= entry->name.len + 1;
    if (!import_keys_has_path(&import->keys, key_path) && (!entry->attr.expires_ns || entry->attr.expires_ns > soon_ns))
        redis_import_add_difference(import, path, "only the store has this file");
}

/* Checks the files of one directory, and appends its subdirectories to `pending`, each with a NUL. */
static void check_directory(struct redis_import *import, const char *directory, struct buf *pending)
{
    struct listing listing;
    struct buf path = {0};
    const struct kv_entry *entry;
    const char *last_slash = strrchr(directory, '/');
    bool is_target = strlen(directory) == redis_import_target(import).len;
    bool is_nested_hash = !is_target && last_slash && strcmp(last_slash + 1, RESP_VALUE_NAME) == 0;
    bool is_database = is_target && import->options->is_file && !import->options->directory;
    int rc;
    listing_begin(&listing, import->copy->cli, cli_ref(directory), true);
    while ((rc = listing_next(&listing, &entry)) > 0) {
        path.len = 0;
        CHECK(buf_printf(&path, "%s%s%.*s", directory, *directory ? "/" : "", (int)entry->name.len, entry->name.data) ==
              0);
        /* The directory of a nested hash has only the fields of that one key. */
        bool may_have_keys = S_ISDIR(entry->attr.mode) && !bytes_equal(entry->name, bytes_of(RESP_VALUE_NAME));
        if (!is_nested_hash && !matches_prefix(import, buf_bytes(&path), may_have_keys))
            continue;
        if (S_ISDIR(entry->attr.mode))
            CHECK(buf_append(pending, path.data, path.len) == 0 && buf_append(pending, "", 1) == 0);
        else if (S_ISREG(entry->attr.mode))
            check_file(import, buf_bytes(&path), entry);
    }
    bool was_collapsed = rc == -ENOTDIR && !is_target; /* its file "@value" has just replaced it */
    if (rc < 0 && rc != -ENOENT && !was_collapsed)
        redis_import_fail(import, redis_sink_is_outage(rc) ? EXIT_UNREACHABLE : EXIT_FAILED,
                          "cannot list %s: %s; the comparison is incomplete%s", redis_quote(bytes_of(directory)).text,
                          error_text(rc), rc == -EACCES && is_database ? "; --db selects another database" : "");
    listing_end(&listing);
    buf_close(&path);
}

static void find_extra_files(struct redis_import *import)
{
    struct bytes target = redis_import_target(import);
    struct buf level = {0};
    CHECK(buf_append(&level, target.data, target.len) == 0 && buf_append(&level, "", 1) == 0);
    while (level.len) {
        struct buf next = {0};
        for (size_t at = 0; at < level.len && import->exit_code == EXIT_OK; at += strlen(level.data + at) + 1)
            check_directory(import, level.data + at, &next);
        buf_close(&level);
        level = next;
    }
}

/* --- the comparison --- */

static void print_conclusion(struct redis_import *import)
{
    const struct redis_import_options *options = import->options;
    uint64_t count = import->differences;
    const char *more = count > DIFFERENCES_SHOWN_MAX ? "; --verify names all" : "";
    const char *advice = options->is_file ? "If applications are writing to the store, stop them and import again"
                                          : "If applications are writing to either side, remove the copy, import with "
                                            "--follow, and stop them before you end it";
    if (options->verifies)
        redis_import_note(import, "%" PRIu64 " difference%s between the store and %s", count, count == 1 ? "" : "s",
                          options->url.text);
    else
        redis_import_note(import, "the copy differs from %s in %" PRIu64 " key%s%s. %s",
                          options->is_file ? "the file" : "Redis", count, count == 1 ? "" : "s", more, advice);
}

void redis_verify_run(struct redis_import *import)
{
    struct redis_source_state before = {0}, after = {0};
    struct progress *progress = &import->copy->progress;
    progress_clear(progress);
    progress_begin(progress, "verify", !progress->enabled);
    import->is_comparing = true;
    redis_source_check(import, &before);
    if (import->exit_code == EXIT_OK)
        compare_keys(import, before.is_migrating);
    if (import->options->verifies)
        find_extra_files(import);
    redis_source_check(import, &after);
    if (!bytes_equal(buf_bytes(&before.identity), buf_bytes(&after.identity)))
        redis_import_fail(import, EXIT_FAILED,
                          "Redis has restarted, failed over, swapped databases or moved slots during the comparison, "
                          "so keys may be missing; run kv import --verify");
    if (client_loss_count(import->copy->cli->client))
        redis_import_fail(import, EXIT_FAILED, "the store may have lost writes or removals; run kv import --verify");
    if (import->differences && import->exit_code == EXIT_OK)
        print_conclusion(import);
    buf_close(&before.identity);
    buf_close(&after.identity);
}
