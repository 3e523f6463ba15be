/* Copies one round of keys from Redis to the store, or compares it. Each step is pipelined for many keys:
 *
 *   1. TYPE and STRLEN, which bound the memory of the next step
 *   2. for about IMPORT_GROUP_BYTES at a time: GET or HSCAN, in a transaction with PTTL; then HPTTL for the fields
 *   3. remove what the key had in the store and no longer has, then set its value or fields
 *
 * The field `f` of a hash `h` becomes the key `h/f`, with its own time to live. The directory gets none, because it
 * would remove keys that the application has renewed or added since.
 *
 * If Redis also has keys below `h/`, they could collide with the fields. The hash is then *nested*: its fields are in
 * `h/@value`, as on a mount of the Redis. A key that appears below a hash that is already stored waits until the hash
 * has been moved there.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/copy/redis_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/resp/writer.h"

#include <stdlib.h>

enum { HASH_PAGE_BYTES = 32 << 10 }; /* assumed for one page of HSCAN, whose size cannot be known in advance */

enum { EXPIRY_GONE = -1 }; /* in field_expiry: the field was removed after HSCAN */

static bool is_hash(enum imported_type type) { return type == IMPORTED_HASH || type == IMPORTED_NESTED_HASH; }

/* --- paths --- */

struct path {
    char text[KEY_BYTES_MAX];
    size_t len;
};

static bool path_append(struct path *path, struct bytes name)
{
    if (path->len + 1 + name.len > RESP_PATH_BYTES_MAX)
        return false;
    if (path->len)
        path->text[path->len++] = '/';
    memcpy(path->text + path->len, name.data, name.len);
    path->len += name.len;
    return true;
}

/* Appends the path of a key. Some names are reserved only in the root, so below it they are mapped as in database 1. */
static bool path_append_key(struct path *path, struct bytes key)
{
    unsigned db = path->len > 0;
    size_t skipped = db ? resp_db_name(db).len + 1 : 0;
    char space[KEY_BYTES_MAX];
    struct bytes mapped;
    return resp_key_to_path(key, db, space, &mapped) == 0 &&
           path_append(path, bytes_make(mapped.data + skipped, mapped.len - skipped));
}

/* Builds the path of a key that is stored as `type`, or of its field. Returns false if the path is too long. */
static bool path_of(const struct import_job *job, enum imported_type type, const struct bytes *field, struct path *path)
{
    struct bytes target = redis_import_target(job->import);
    path->len = 0;
    return (!target.len || path_append(path, target)) && path_append_key(path, import_key_name(job->key)) &&
           (type != IMPORTED_NESTED_HASH || path_append(path, bytes_of(RESP_VALUE_NAME))) &&
           (!field || path_append_key(path, *field));
}

/* Queues a write without a value. A path that is too long has never been stored. */
static void apply(struct import_job *job, enum import_op op, enum imported_type type, const struct bytes *field)
{
    struct path path;
    if (path_of(job, type, field, &path))
        redis_sink_add(job, op, bytes_make(path.text, path.len), bytes_of(""), 0);
}

/* --- reading --- */

static void retry_later(struct import_job *job)
{
    job->is_dropped = true;
    import_keys_push_front(&job->import->keys, job->key);
}

/* Returns whether a reply has the expected type. If not, the key is read again or skipped, or the import ends. */
static bool check_reply(struct import_job *job, const struct redis_reply *reply, enum resp_type type)
{
    struct redis_import *import = job->import;
    int error = reply->error;
    if (!error && reply->item.type == type)
        return true;
    bool is_outage = error == -ETIMEDOUT || error == -ECONNRESET || error == KV_BUSY || error == KV_LOADING;
    if (error == -ESTALE || (is_outage && redis_import_retries(import))) /* -ESTALE: the key's type has changed */
        retry_later(job);
    else if (error == -EMSGSIZE || redis_reply_is_error(reply, "NOPERM"))
        redis_job_skip(job, "%s", reply->message);
    else
        redis_import_fail(import, is_outage ? EXIT_UNREACHABLE : EXIT_FAILED, "%s; the %s is incomplete",
                          error ? reply->message : "a reply from Redis has an unexpected type",
                          redis_import_task(import));
    return false;
}

static struct import_job *end_read(void *user)
{
    struct import_job *job = user;
    if (--job->import->reads == 0)
        cli_wake(job->import->copy->cli);
    return job;
}

/* `second` is a command whose only argument is the key, or NULL. */
static void begin_read(struct import_job *job, struct redis_args first, const char *second, bool is_atomic,
                       redis_on_reply *on_reply)
{
    struct redis_import *import = job->import;
    struct bytes name = import_key_name(job->key);
    const struct redis_args commands[] = {first, REDIS_ARGS(bytes_of(second ? second : ""), name)};
    const struct redis_request request = {.commands = commands,
                                          .count = second ? 2 : 1,
                                          .key = name,
                                          .is_atomic = is_atomic,
                                          .is_idempotent = true,
                                          .timeout_ms = import->copy->cli->timeout_ms};
    int rc = redis_client_submit(import->client, &request, on_reply, job, NULL);
    if (rc < 0)
        redis_import_fail(import, EXIT_FAILED, "cannot send a command to Redis: %s", error_text(rc));
    else
        import->reads++;
}

static void await_reads(struct redis_import *import)
{
    while (import->reads)
        cli_wait(import->copy->cli);
}

static bool check_size(struct import_job *job, uint64_t bytes)
{
    if (bytes > IMPORT_VALUE_BYTES_MAX)
        redis_job_skip(job, "it has a value of %s, and the store accepts less than %u MiB", progress_size(bytes).text,
                       MESSAGE_BYTES_MAX >> 20);
    return bytes <= IMPORT_VALUE_BYTES_MAX;
}

static void on_type(void *user, const struct redis_reply *replies)
{
    struct import_job *job = end_read(user);
    struct bytes type = replies[0].item.text;
    struct path path;
    if (!check_reply(job, &replies[0], RESP_TYPE_SIMPLE) || bytes_equal(type, bytes_of("none")))
        return;
    if (!path_of(job, IMPORTED_STRING, NULL, &path)) {
        redis_job_skip(job, "the key is too long: its path may have %zu bytes", RESP_PATH_BYTES_MAX);
    } else if (bytes_equal(type, bytes_of("hash"))) {
        job->type = IMPORTED_HASH;
        job->size = HASH_PAGE_BYTES;
    } else if (!bytes_equal(type, bytes_of("string"))) {
        redis_job_skip(job, "its type is %.*s; only strings and hashes can be imported", (int)type.len, type.data);
    } else if (check_reply(job, &replies[1], RESP_TYPE_INT) && check_size(job, (uint64_t)replies[1].item.integer)) {
        job->type = IMPORTED_STRING;
        job->size = (uint64_t)replies[1].item.integer;
    }
}

/* Saves the cursor of a reply to HSCAN, and returns its encoded fields and values. Each server process orders fields
 * differently, so a cursor would skip some after a restart, a failover or a migration. */
static bool parse_page(struct import_job *job, const struct redis_reply *reply, struct bytes *ret_pairs)
{
    struct bytes elements = reply->elements;
    struct resp_item cursor, page;
    if (job->is_cleared && job->connection != reply->connection)
        return false;
    job->connection = reply->connection;
    if (!resp_reply_next(&elements, &cursor) || !cursor.text.len || cursor.text.len >= sizeof job->cursor ||
        !resp_reply_next(&elements, &page) || page.type != RESP_TYPE_ARRAY) {
        redis_import_fail(job->import, EXIT_FAILED, "the reply to HSCAN is malformed; the copy is incomplete");
        return false;
    }
    snprintf(job->cursor, sizeof job->cursor, "%.*s", (int)cursor.text.len, cursor.text.data);
    *ret_pairs = elements;
    return true;
}

static bool next_text(struct bytes *encoded, struct bytes *ret_text)
{
    struct resp_item item;
    if (!resp_reply_next(encoded, &item))
        return false;
    *ret_text = item.text;
    return true;
}

/* Converts a reply to PTTL or HPTTL. */
static int64_t expiry_of(int64_t ttl_ms)
{
    if (ttl_ms < 0)
        return ttl_ms == -1 ? 0 : EXPIRY_GONE;
    return clock_now_ms() + (ttl_ms < IMPORT_TTL_MS_MAX ? ttl_ms : IMPORT_TTL_MS_MAX);
}

/* Handles a key that is gone or unreadable. */
static void discard_data(struct import_job *job)
{
    job->data.len = 0;
    if (job->is_cleared) { /* some pages are stored, and the next round for this key removes them */
        strcpy(job->cursor, "0");
        if (!job->problem[0])
            retry_later(job);
    } else {
        job->type = IMPORTED_NOTHING;
    }
}

static bool lacks_hpttl(const struct redis_import *import, uint64_t connection)
{
    const struct buf *ids = &import->without_hpttl;
    for (size_t at = 0; at < ids->len; at += sizeof connection)
        if (memcmp(ids->data + at, &connection, sizeof connection) == 0)
            return true;
    return false;
}

static void on_field_ttls(void *user, const struct redis_reply *reply)
{
    struct import_job *job = end_read(user);
    struct bytes elements = reply->elements;
    if (redis_reply_is_error(reply, "NOPERM"))
        redis_job_skip(job, "cannot read the times to live of its fields, because Redis rejects HPTTL; allow +hpttl");
    if (reply->error == -EOPNOTSUPP) { /* before Redis 7.4 and Valkey 9, fields do not expire */
        if (!lacks_hpttl(job->import, reply->connection))
            CHECK(buf_append(&job->import->without_hpttl, &reply->connection, sizeof reply->connection) == 0);
    } else if (check_reply(job, reply, RESP_TYPE_ARRAY)) {
        for (struct resp_item ttl; resp_reply_next(&elements, &ttl);)
            CHECK(buf_append(&job->field_expiry, &(int64_t){expiry_of(ttl.integer)}, sizeof(int64_t)) == 0);
    } else {
        discard_data(job);
    }
}

static void read_field_ttls(struct import_job *job)
{
    enum { HEADER_ARGS = 4 };
    char count_text[24];
    struct bytes header[HEADER_ARGS] = {bytes_of("HPTTL"), import_key_name(job->key), bytes_of("FIELDS")};
    struct buf args = {0};
    CHECK(buf_append(&args, header, sizeof header) == 0);
    for (struct bytes page = buf_bytes(&job->data), field, value; next_text(&page, &field) && next_text(&page, &value);)
        CHECK(buf_append(&args, &field, sizeof field) == 0);
    struct bytes *all = (void *)args.data;
    size_t count = args.len / sizeof *all;
    snprintf(count_text, sizeof count_text, "%zu", count - HEADER_ARGS);
    all[HEADER_ARGS - 1] = bytes_of(count_text);
    begin_read(job, (struct redis_args){all, count}, NULL, false, on_field_ttls);
    buf_close(&args);
}

/* Receives a value or a page of fields. A key that is gone or unreadable gets the type IMPORTED_NOTHING. */
static void on_data(void *user, const struct redis_reply *replies)
{
    struct import_job *job = end_read(user);
    struct bytes data = replies[0].item.text;
    int64_t ttl_ms = replies[1].item.integer;
    bool is_valid = check_reply(job, &replies[1], RESP_TYPE_INT) && ttl_ms != -2 &&
                    (replies[0].error || replies[0].item.type != RESP_TYPE_NULL);
    if (is_hash(job->type))
        is_valid = is_valid && check_reply(job, &replies[0], RESP_TYPE_ARRAY) && parse_page(job, &replies[0], &data);
    else
        is_valid = is_valid && check_reply(job, &replies[0], RESP_TYPE_BULK) && check_size(job, data.len);
    job->data.len = job->field_expiry.len = 0;
    if (!is_valid) {
        discard_data(job);
        return;
    }
    job->expires_ms = expiry_of(ttl_ms);
    CHECK(buf_append(&job->data, data.data, data.len) == 0);
    if (is_hash(job->type) && data.len && !lacks_hpttl(job->import, job->connection))
        read_field_ttls(job);
}

static void read_data(struct import_job *job)
{
    struct bytes name = import_key_name(job->key);
    if (is_hash(job->type))
        begin_read(job, REDIS_ARGS(bytes_of("HSCAN"), name, bytes_of(job->cursor), bytes_of("COUNT"), bytes_of("512")),
                   "PTTL", true, on_data);
    else if (job->type == IMPORTED_STRING)
        begin_read(job, REDIS_ARGS(bytes_of("GET"), name), "PTTL", true, on_data);
}

/* --- writing --- */

static int compare_names(const void *a, const void *b)
{
    return bytes_compare(*(const struct bytes *)a, *(const struct bytes *)b);
}

/* Removes the stored fields of a hash, except for those in `kept`. Both are encoded as RESP bulk strings. */
static void remove_fields(struct import_job *job, struct bytes kept)
{
    struct bytes field, stored = job->key->fields ? buf_bytes(job->key->fields) : bytes_of("");
    struct buf names = {0};
    while (stored.len && next_text(&kept, &field))
        CHECK(buf_append(&names, &field, sizeof field) == 0);
    size_t count = names.len / sizeof field;
    if (count)
        qsort(names.data, count, sizeof field, compare_names);
    while (next_text(&stored, &field))
        if (!count || !bsearch(&field, names.data, count, sizeof field, compare_names))
            apply(job, IMPORT_DEL, job->key->stored, &field);
    buf_close(&names);
}

/* Removes what the key has stored as another type. Earlier releases gave a hash's directory a time to live. */
static void clear_old_state(struct import_job *job)
{
    struct import_key *key = job->key;
    if (job->import->is_comparing && key->stored && job->type && job->type != key->stored)
        redis_job_skip(job, "its type has changed");
    if (is_hash(job->type) && job->type != key->stored)
        apply(job, IMPORT_PERSIST, job->type, NULL);
    if (job->type == IMPORTED_NESTED_HASH && key->stored == IMPORTED_NOTHING)
        apply(job, IMPORT_PERSIST, IMPORTED_HASH, NULL);
    if (key->stored == IMPORTED_STRING && job->type != IMPORTED_STRING)
        apply(job, IMPORT_DEL, IMPORTED_STRING, NULL);
    if (is_hash(key->stored) && job->type != key->stored) {
        remove_fields(job, bytes_of(""));
        import_key_set_fields(key, NULL);
    }
    job->is_cleared = true;
}

static void store_value(struct import_job *job, const struct bytes *field, struct bytes value, int64_t expires_ms)
{
    struct path path;
    if (!path_of(job, job->type, field, &path)) {
        redis_job_skip(job, "a field is too long: its path may have %zu bytes", RESP_PATH_BYTES_MAX);
    } else if (check_size(job, value.len)) {
        redis_sink_add(job, IMPORT_SET, bytes_make(path.text, path.len), value, expires_ms);
        job->stored_bytes += value.len;
        struct resp_writer writer = {.out = &job->fields};
        if (field)
            resp_write_bulk(&writer, *field);
        CHECK(!writer.failed);
    }
}

/* A field expires with its hash, or earlier. */
static int64_t field_expiry(const struct import_job *job, size_t index)
{
    int64_t own_ms = 0;
    if (index < job->field_expiry.len / sizeof own_ms)
        memcpy(&own_ms, job->field_expiry.data + index * sizeof own_ms, sizeof own_ms);
    return own_ms && (!job->expires_ms || own_ms < job->expires_ms) ? own_ms : job->expires_ms;
}

static void store_hash(struct import_job *job)
{
    struct redis_import *import = job->import;
    struct bytes field, value;
    while (true) {
        size_t index = 0;
        for (struct bytes page = buf_bytes(&job->data); next_text(&page, &field) && next_text(&page, &value);) {
            int64_t expires_ms = field_expiry(job, index++);
            if (expires_ms != EXPIRY_GONE)
                store_value(job, &field, value, expires_ms);
        }
        if (strcmp(job->cursor, "0") == 0 || import->exit_code != EXIT_OK)
            break;
        read_data(job);
        await_reads(import);
    }
    if (!job->is_dropped) {
        remove_fields(job, buf_bytes(&job->fields));
    } else if (job->key->fields) { /* the fields that have not been read stay until the next attempt */
        CHECK(buf_append(&job->fields, job->key->fields->data, job->key->fields->len) == 0);
    }
    import_key_set_fields(job->key, &job->fields);
}

static void copy_group(struct redis_import *import, struct import_job *jobs, size_t count)
{
    int64_t read_ms = clock_now_ms();
    for (struct import_job *job = jobs; job < jobs + count; job++) {
        job->read_ms = read_ms;
        if (!job->is_dropped)
            read_data(job);
    }
    await_reads(import);
    for (struct import_job *job = jobs; job < jobs + count; job++)
        if (!job->is_dropped)
            clear_old_state(job);
    redis_sink_flush(import);
    for (struct import_job *job = jobs; job < jobs + count; job++) {
        if (job->is_cleared && job->type == IMPORTED_STRING)
            store_value(job, NULL, buf_bytes(&job->data), job->expires_ms);
        else if (job->is_cleared && is_hash(job->type))
            store_hash(job);
        buf_close(&job->data);
        buf_close(&job->fields);
        buf_close(&job->field_expiry);
    }
    redis_sink_flush(import);
}

/* --- the round --- */

/* Decides which hashes are nested, and defers each key whose path may still hold the field of a hash. */
static void place_keys(struct redis_import *import, size_t count)
{
    struct import_keys *keys = &import->keys;
    struct bytes hash;
    for (struct import_job *job = import->jobs; job < import->jobs + count; job++)
        if (job->type != IMPORTED_NOTHING)
            import_keys_count(keys, job->key, true);
    for (struct import_job *job = import->jobs; job < import->jobs + count; job++) {
        struct bytes name = import_key_name(job->key);
        if (job->type != IMPORTED_NOTHING && import_keys_find_hash_above(keys, name, &hash)) {
            retry_later(job);
            import_keys_push_front(keys, import_keys_get(keys, hash));
        } else if (job->type == IMPORTED_HASH && import_keys_has_keys_below(keys, name)) {
            job->type = IMPORTED_NESTED_HASH;
        }
    }
}

/* A hash stays nested after the keys below it are gone, so the comparison takes the layout from the store. */
static void find_nested_hashes(struct redis_import *import, size_t count)
{
    for (struct import_job *job = import->jobs; job < import->jobs + count; job++) {
        if (job->type == IMPORTED_HASH && is_hash(job->key->stored))
            job->type = job->key->stored;
        else if (job->type == IMPORTED_HASH)
            apply(job, IMPORT_FIND_NESTED, IMPORTED_NESTED_HASH, NULL);
    }
    redis_sink_flush(import);
}

static void note_nested(struct import_job *job)
{
    enum { SHOWN_MAX = 10 };
    struct redis_import *import = job->import;
    if (++import->nested_count <= SHOWN_MAX)
        redis_import_note(import,
                          "Redis has keys below the hash %s, so its fields are in its subdirectory " RESP_VALUE_NAME
                          ", where Redis clients do not find them; fields that an earlier import has stored directly "
                          "below the hash keep their old values%s",
                          redis_quote(import_key_name(job->key)).text,
                          import->nested_count == SHOWN_MAX ? "; further such hashes are not named" : "");
}

/* Records what the round has stored for a key. The totals count keys, however often each is copied. */
static void record_copy(struct import_job *job)
{
    struct redis_import *import = job->import;
    struct copy *copy = import->copy;
    struct import_key *key = job->key;
    bool was_copied = key->stored != IMPORTED_NOTHING && !key->is_skipped, is_skipped = job->problem[0];
    int64_t time_s = (clock_now_ms() - job->read_ms) / 1000;
    if (is_skipped && !key->is_skipped)
        redis_import_note(import, "%s is not copied: %s", redis_quote(import_key_name(key)).text, job->problem);
    if (job->type == IMPORTED_NESTED_HASH && key->stored != job->type)
        note_nested(job);
    copy->items = copy->items - was_copied + (job->type != IMPORTED_NOTHING && !is_skipped);
    copy->failed = copy->failed - key->is_skipped + is_skipped;
    copy->bytes += job->stored_bytes;
    key->copy_time_s = time_s < UINT8_MAX ? (uint8_t)time_s : UINT8_MAX;
    import_keys_set_has_fields(&import->keys, import_key_name(key), job->type == IMPORTED_HASH);
}

/* --verify counts an equal key as unchanged. After a copy, a key that differs no longer counts as copied. */
static void record_comparison(struct import_job *job)
{
    struct redis_import *import = job->import;
    uint64_t *equal = redis_import_writes(import->options) ? &import->copy->items : &import->copy->unchanged;
    bool was_counted = job->key->stored != IMPORTED_NOTHING;
    *equal = *equal - was_counted + (job->type != IMPORTED_NOTHING && !job->problem[0]);
    if (job->problem[0])
        redis_import_add_difference(import, import_key_name(job->key), job->problem);
}

static void finish_job(struct import_job *job)
{
    struct redis_import *import = job->import;
    struct import_key *key = job->key;
    if (job->is_cleared) {
        if (import->is_comparing)
            record_comparison(job);
        else
            record_copy(job);
        key->is_skipped = job->problem[0];
        key->stored = (uint8_t)job->type;
    }
    if (key->is_queued || key->stored != IMPORTED_NOTHING)
        return;
    import_keys_count(&import->keys, key, false);
    if (!key->is_skipped)
        import_keys_forget(&import->keys, key);
}

size_t redis_copy_round(struct redis_import *import)
{
    size_t count = 0;
    uv_update_time(import->copy->cli->loop);
    for (struct import_key *key; count < IMPORT_ROUND_KEYS && (key = import_keys_pop(&import->keys));) {
        if (import->is_comparing && key->is_skipped) /* it has already been counted as failed */
            continue;
        import->jobs[count] = (struct import_job){.import = import, .key = key, .cursor = "0"};
        begin_read(&import->jobs[count++], REDIS_ARGS(bytes_of("TYPE"), import_key_name(key)), "STRLEN", false,
                   on_type);
    }
    await_reads(import);
    if (import->is_comparing)
        find_nested_hashes(import, count);
    else
        place_keys(import, count);
    for (size_t from = 0, to = 0; from < count && import->exit_code == EXIT_OK; from = to) {
        uint64_t bytes = import->jobs[to++].size;
        while (to < count && (bytes += import->jobs[to].size) <= IMPORT_GROUP_BYTES)
            to++;
        copy_group(import, import->jobs + from, to - from);
    }
    for (size_t i = 0; i < count && import->exit_code == EXIT_OK; i++)
        finish_job(&import->jobs[i]);
    return count;
}
