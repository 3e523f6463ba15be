/* Imports a table of keys and values (text_format.h) into a store, and exports one.
 *
 * Import: the whole input is parsed and every key is looked up, so that invalid lines and conflicts with existing keys
 * are found before anything is written. The keys are then sent in `mset` requests, grouped by hash slot. Each request
 * is atomic, and several are in flight. After the checks, only a failure of the store itself can leave an import
 * incomplete.
 *
 * Export: a sink (copy.h) that writes one row per regular file. Symlinks and special files are skipped, and their
 * number is reported.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/batch.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/shards.h"
#include "kvcore/cli/copy/copy.h"
#include "kvcore/containers/key.h"
#include "kvcore/text/quote.h"

#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
    REQUESTS_MAX = 256,           /* requests in flight */
    REQUEST_BYTES_MAX = 16 << 20, /* bytes of values in flight; a single request may have more */
    ROW_BYTES = 32,               /* maximum request overhead per row, besides key and value */
};

/* --- reading --- */

static int read_file(const char *file, struct buf *ret_text)
{
    int fd = strcmp(file, "-") == 0 ? STDIN_FILENO : open(file, O_RDONLY | O_CLOEXEC);
    int rc = fd < 0 ? -errno : buf_read_all(ret_text, fd, SIZE_MAX);
    if (fd > STDIN_FILENO)
        close(fd);
    return rc;
}

/* --- import --- */

struct import {
    struct copy *copy;
    const char *file; /* file name for messages */
    struct text_table *table;
    struct slot_map *map; /* NULL if the store is a single node or shard */
    struct batch batch;
    struct kv_ref *refs; /* the keys, in the order of the sorted rows */
    struct bytes *values;
};

static const struct text_row *row_at(const struct import *import, size_t at)
{
    return &text_table_rows(import->table)[at];
}

/* Reports an invalid row. */
static int reject_row(const struct import *import, const struct text_row *row, const char *reason)
{
    progress_clear(&import->copy->progress);
    fprintf(stderr, "kv: import: %s: line %zu: ", import->file, row->line);
    quote_name(stderr, row->key);
    fprintf(stderr, " %s; nothing was changed\n", reason);
    return EXIT_FAILED;
}

/* Reports a store error that is not caused by a particular row. */
static int fail(const struct import *import, enum kv_op op, const struct kv_reply *reply)
{
    progress_clear(&import->copy->progress);
    import->copy->cli->last_op = op;
    return cli_check(import->copy->cli, NULL, reply);
}

static int check_target(const struct import *import, const struct text_row *row, const struct kv_reply *reply)
{
    switch (reply->error) {
    case 0:
        if (S_ISREG(reply->attr.mode))
            return EXIT_OK;
        return reject_row(import, row,
                          S_ISDIR(reply->attr.mode) ? "is a directory in the store" : "is not a regular file");
    case -ENOENT:
        return EXIT_OK;
    case -ENOTDIR:
        return reject_row(import, row, "cannot be created: an ancestor is a file in the store");
    default:
        return fail(import, KV_OP_STAT, reply);
    }
}

/* Checks that every row can be set in the store's current state. */
static int check_targets(struct import *import)
{
    struct kv_request root = {.op = KV_OP_STAT, .inode = cli_ref("")};
    size_t count = text_table_count(import->table);
    int exit_code = cli_check(import->copy->cli, NULL, cli_call(import->copy->cli, &root)); /* connects */
    for (size_t from = 0; exit_code == EXIT_OK && from < count; from += REQUESTS_MAX) {
        size_t window = count - from < REQUESTS_MAX ? count - from : REQUESTS_MAX;
        for (size_t i = 0; i < window; i++) {
            struct kv_request stat = {.op = KV_OP_STAT, .options = KV_OPT_FOLLOW, .inode = import->refs[from + i]};
            batch_submit(&import->batch, i, &stat);
        }
        batch_wait(&import->batch);
        for (size_t i = 0; i < window && exit_code == EXIT_OK; i++)
            exit_code = check_target(import, row_at(import, from + i), batch_reply(&import->batch, i));
    }
    return exit_code;
}

/* Returns how many rows, starting at `from`, fit into one request. All must be in the same slot. */
static size_t batch_len(const struct import *import, size_t from, size_t *ret_bytes)
{
    size_t count = text_table_count(import->table), at = from;
    unsigned slot = shards_key_slot(import->map, import->refs[from].name);
    for (*ret_bytes = 0;
         at < count && at - from < REFS_MAX && shards_key_slot(import->map, import->refs[at].name) == slot; at++) {
        size_t bytes = import->refs[at].name.len + import->values[at].len + ROW_BYTES;
        if (at > from && *ret_bytes + bytes > READ_BYTES_MAX)
            break;
        *ret_bytes += bytes;
    }
    return at - from;
}

/* Sends one window of requests starting at row *at, waits for the replies, and counts the keys that were set. */
static int set_some(struct import *import, size_t *at)
{
    struct copy *copy = import->copy;
    size_t lens[REQUESTS_MAX], requests = 0, sent_bytes = 0, bytes, from = *at;
    int exit_code = EXIT_OK;
    for (; *at < text_table_count(import->table) && requests < REQUESTS_MAX && sent_bytes < REQUEST_BYTES_MAX;
         sent_bytes += bytes) {
        lens[requests] = batch_len(import, *at, &bytes);
        struct kv_request set = {.op = KV_OP_MSET,
                                 .options = import->map ? KV_OPT_SPLIT : 0, /* the directory may be spread meanwhile */
                                 .inodes = import->refs + *at,
                                 .values = import->values + *at,
                                 .inode_count = lens[requests]};
        batch_submit(&import->batch, requests, &set);
        *at += lens[requests++];
    }
    batch_wait(&import->batch);
    for (size_t i = 0; i < requests; from += lens[i++]) {
        const struct kv_reply *reply = batch_reply(&import->batch, i);
        if (reply->error && exit_code == EXIT_OK)
            exit_code = fail(import, KV_OP_MSET, reply);
        for (size_t row = from; !reply->error && row < from + lens[i]; row++) {
            copy->bytes += import->values[row].len;
            copy->items++;
            evictions_add_key(&copy->evictions, import->refs[row].name, 0);
        }
    }
    return exit_code;
}

static int set_all(struct import *import)
{
    size_t count = text_table_count(import->table);
    int exit_code = EXIT_OK;
    evictions_begin(&import->copy->evictions, import->copy->cli, import->map);
    for (size_t at = 0; exit_code == EXIT_OK && at < count;) {
        exit_code = set_some(import, &at);
        progress_show(&import->copy->progress, import->copy->items, at, count);
    }
    progress_clear(&import->copy->progress);
    if (exit_code != EXIT_OK && import->copy->items)
        cli_error(import->copy->cli, "%" PRIu64 " of %zu keys were set; repeating the import sets all of them again",
                  import->copy->items, count);
    return evictions_end(&import->copy->evictions, exit_code, "import again");
}

static int compare_slots(const void *a, const void *b, void *map)
{
    const struct text_row *one = a, *other = b;
    int order = (int)shards_key_slot(map, one->key) - (int)shards_key_slot(map, other->key);
    return order ? order : bytes_compare(one->key, other->key);
}

static int import_rows(struct import *import)
{
    size_t count = text_table_count(import->table);
    struct text_row *rows = text_table_rows(import->table);
    import->refs = calloc(count, sizeof *import->refs);
    import->values = calloc(count, sizeof *import->values);
    CHECK(import->refs && import->values && batch_init(&import->batch, import->copy->cli, REQUESTS_MAX) == 0);
    qsort_r(rows, count, sizeof *rows, compare_slots, import->map);
    int exit_code = EXIT_OK;
    for (size_t i = 0; i < count && exit_code == EXIT_OK; i++) {
        import->refs[i] = kv_ref_key(rows[i].key);
        import->values[i] = rows[i].value;
        if (rows[i].value.len > READ_BYTES_MAX - KEY_BYTES_MAX - ROW_BYTES)
            exit_code =
                reject_row(import, &rows[i], "has a value that is too long for one request: write it through a mount");
    }
    if (exit_code == EXIT_OK)
        exit_code = check_targets(import);
    if (exit_code == EXIT_OK)
        exit_code = set_all(import);
    batch_close(&import->batch);
    free(import->refs);
    free(import->values);
    return exit_code;
}

int text_format_import(struct copy *copy, enum text_format format, const char *file, const char *directory)
{
    struct text_table table = {0};
    struct import import = {.copy = copy, .file = strcmp(file, "-") == 0 ? "standard input" : file, .table = &table};
    struct errmsg errmsg = {0};
    int exit_code = EXIT_FAILED, rc = read_file(file, &table.text);
    if (rc == 0)
        rc = text_format_parse(&table, format, &errmsg);
    if (rc == 0 && (exit_code = shards_fetch_map(copy->cli, &import.map)) == EXIT_OK) {
        char *resolved = shards_resolve_key(copy->cli, import.map, directory, true);
        rc = text_table_prepare(&table, bytes_of(resolved), &errmsg);
        free(resolved);
    }
    if (rc < 0)
        cli_error(copy->cli, "%s: %s%s", import.file, errmsg.text[0] ? errmsg.text : error_text(rc),
                  errmsg.text[0] ? "; nothing was changed" : "");
    else if (exit_code == EXIT_OK && text_table_count(&table))
        exit_code = import_rows(&import);
    slot_map_free(import.map);
    text_table_close(&table);
    return rc < 0 ? EXIT_FAILED : exit_code;
}

/* --- export --- */

struct sink_text {
    struct item_sink sink; /* must be first */
    struct copy *copy;
    enum text_format format;
    const char *directory; /* the key to which all paths are relative */
    struct buf value;      /* value of the current file */
    bool is_started;       /* the directory exists, and the header is written */
    uint64_t rows;
    uint64_t skipped;
};

static void write_row(struct sink_text *to, const struct copy_item *item, struct bytes value)
{
    text_format_write_row(stdout, to->format, to->rows++ == 0, bytes_of(item->path), value);
    if (ferror(stdout) && output_failed())
        to->copy->fatal_error = -EPIPE; /* stdout has been closed by its reader */
}

/* Writes the row for a hard link. The value is fetched again, because it is no longer in memory. */
static int write_link(struct sink_text *to, const struct copy_item *item)
{
    char key[KEY_BYTES_MAX + 1];
    if (snprintf(key, sizeof key, "%s%s%s", to->directory, *to->directory ? "/" : "", item->path) > KEY_BYTES_MAX)
        return -ENAMETOOLONG;
    struct kv_request get = {.op = KV_OP_GET, .inode = cli_ref(key)};
    const struct kv_reply *reply = cli_call(to->copy->cli, &get);
    if (!reply->error)
        write_row(to, item, kv_reply_bytes(reply));
    return reply->error == -ENOENT ? 0 : reply->error;
}

static int text_make(struct item_sink *sink, const struct copy_item *item)
{
    struct sink_text *to = (struct sink_text *)sink;
    to->value.len = 0;
    if (!to->is_started)
        text_format_write_begin(stdout, to->format);
    to->is_started = true;
    if (strlen(item->path) > KEY_BYTES_MAX) /* no import could set this key */
        return -ENAMETOOLONG;
    if (S_ISREG(item->mode))
        return item->size > READ_BYTES_MAX ? -EFBIG : item->hard_link ? write_link(to, item) : 0;
    to->skipped += !S_ISDIR(item->mode);
    return 0;
}

static int fill(struct buf *value, uint64_t until)
{
    int rc = until > value->len ? buf_reserve(value, until - value->len) : 0;
    if (rc == 0 && until > value->len) {
        memset(value->data + value->len, 0, until - value->len);
        value->len = until;
    }
    return rc;
}

static int text_write(struct item_sink *sink, const struct copy_item *item, uint64_t offset, struct bytes chunk)
{
    struct sink_text *to = (struct sink_text *)sink;
    (void)item;
    int rc = offset + chunk.len > READ_BYTES_MAX ? -EFBIG : fill(&to->value, offset);
    return rc < 0 ? rc : buf_append(&to->value, chunk.data, chunk.len);
}

static int text_end(struct item_sink *sink, const struct copy_item *item, int rc)
{
    struct sink_text *to = (struct sink_text *)sink;
    rc = rc < 0 ? rc : fill(&to->value, item->size);
    if (rc == 0)
        write_row(to, item, buf_bytes(&to->value));
    return rc;
}

static int text_finish(struct item_sink *sink)
{
    struct sink_text *to = (struct sink_text *)sink;
    if (to->is_started)
        text_format_write_end(stdout, to->format);
    progress_clear(&to->copy->progress);
    if (to->skipped)
        cli_error(to->copy->cli,
                  "%" PRIu64 " symbolic links, pipes, sockets and devices were skipped: they have no value",
                  to->skipped);
    return 0;
}

static void text_sink_close(struct item_sink *sink)
{
    buf_close(&((struct sink_text *)sink)->value);
    free(sink);
}

struct item_sink *sink_text_new(struct copy *copy, enum text_format format, const char *directory)
{
    struct sink_text *sink = calloc(1, sizeof *sink);
    if (!sink)
        return NULL;
    sink->sink = (struct item_sink){
        .make = text_make, .write = text_write, .end = text_end, .finish = text_finish, .close = text_sink_close};
    sink->copy = copy;
    sink->format = format;
    sink->directory = directory;
    return &sink->sink;
}
