/* Tables of keys and values (text_format.h) into a store and out of it.
 *
 * INTO IT. The whole text is read, and each of its keys is looked up: so all that can be wrong with a line, or with the
 * place that it names, is found before anything is changed. Then the keys go by mset, those of one slot together, which
 * sets all of them or none; several of these are under way at once. What is left to fail is the store itself.
 *
 * OUT OF IT. A sink of copy.h: regular files are rows, all else is counted and told.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/batch.h"
#include "kvcore/cli/common/output.h"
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
    CALLS = 256,            /* requests in flight */
    CALLS_BYTES = 16 << 20, /* bytes of values in flight; a single request may have more */
    ROW_BYTES = 32,         /* the most that a row takes in a request beside key and value */
};

/* --- reading ------------------------------------------------------------------------------------------------------ */

static int read_file(const char *file, struct buf *ret_text)
{
    int fd = strcmp(file, "-") == 0 ? STDIN_FILENO : open(file, O_RDONLY | O_CLOEXEC);
    int rc = fd < 0 ? -errno : buf_read_all(ret_text, fd, SIZE_MAX);
    if (fd > STDIN_FILENO)
        close(fd);
    return rc;
}

/* --- import ------------------------------------------------------------------------------------------------------- */

struct import {
    struct copy *copy;
    const char *file; /* the file's name for messages */
    struct table *table;
    struct batch calls;
    struct kv_ref *refs; /* the keys, in the order of the sorted rows */
    struct bytes *values;
};

static const struct table_row *row_at(const struct import *import, size_t at) { return &table_rows(import->table)[at]; }

/* Reports what is wrong with a row. */
static int refuse(const struct import *import, const struct table_row *row, const char *why)
{
    progress_clear(&import->copy->progress);
    fprintf(stderr, "kv: import: %s: line %zu: ", import->file, row->line);
    quote_name(stderr, row->key);
    fprintf(stderr, " %s; nothing is changed\n", why);
    return EXIT_FAILED;
}

/* Reports an error of the store that is not about a row. */
static int fail(const struct import *import, enum kv_op op, const struct kv_reply *reply)
{
    progress_clear(&import->copy->progress);
    import->copy->tool->last_op = op;
    return tool_check(import->copy->tool, NULL, reply);
}

static int check_place(const struct import *import, const struct table_row *row, const struct kv_reply *reply)
{
    switch (reply->error) {
    case 0:
        if (S_ISREG(reply->attr.mode))
            return EXIT_OK;
        return refuse(import, row, S_ISDIR(reply->attr.mode) ? "is a directory in the store" : "takes no value");
    case -ENOENT:
        return EXIT_OK;
    case -ENOTDIR:
        return refuse(import, row, "cannot be there: something above it has a value in the store");
    default:
        return fail(import, KV_OP_STAT, reply);
    }
}

/* Could each row be set in the present state of the store? */
static int check_places(struct import *import)
{
    struct kv_request root = {.op = KV_OP_STAT, .node = tool_ref("")};
    size_t count = table_count(import->table);
    int exit_code = tool_check(import->copy->tool, NULL, tool_call(import->copy->tool, &root)); /* connects */
    for (size_t from = 0; exit_code == EXIT_OK && from < count; from += CALLS) {
        size_t window = count - from < CALLS ? count - from : CALLS;
        for (size_t i = 0; i < window; i++) {
            struct kv_request stat = {.op = KV_OP_STAT, .options = KV_OPT_FOLLOW, .node = import->refs[from + i]};
            batch_submit(&import->calls, i, &stat);
        }
        batch_wait(&import->calls);
        for (size_t i = 0; i < window && exit_code == EXIT_OK; i++)
            exit_code = check_place(import, row_at(import, from + i), batch_reply(&import->calls, i));
    }
    return exit_code;
}

/* The number of rows, from `from` on, for one request. All must be in one slot. */
static size_t batch_len(const struct import *import, size_t from, size_t *ret_bytes)
{
    size_t count = table_count(import->table), at = from;
    unsigned slot = key_slot(import->refs[from].name);
    for (*ret_bytes = 0; at < count && at - from < REFS_MAX && key_slot(import->refs[at].name) == slot; at++) {
        size_t bytes = import->refs[at].name.len + import->values[at].len + ROW_BYTES;
        if (at > from && *ret_bytes + bytes > READ_BYTES_MAX)
            break;
        *ret_bytes += bytes;
    }
    return at - from;
}

/* Sends requests from row *at on until enough are in flight, and counts the keys that were set. */
static int set_some(struct import *import, size_t *at)
{
    struct copy *copy = import->copy;
    size_t lens[CALLS], calls = 0, sent_bytes = 0, bytes, from = *at;
    int exit_code = EXIT_OK;
    for (; *at < table_count(import->table) && calls < CALLS && sent_bytes < CALLS_BYTES; sent_bytes += bytes) {
        lens[calls] = batch_len(import, *at, &bytes);
        struct kv_request set = {
            .op = KV_OP_MSET, .nodes = import->refs + *at, .values = import->values + *at, .node_count = lens[calls]};
        batch_submit(&import->calls, calls, &set);
        *at += lens[calls++];
    }
    batch_wait(&import->calls);
    for (size_t i = 0; i < calls; from += lens[i++]) {
        const struct kv_reply *reply = batch_reply(&import->calls, i);
        if (reply->error && exit_code == EXIT_OK)
            exit_code = fail(import, KV_OP_MSET, reply);
        for (size_t row = from; !reply->error && row < from + lens[i]; row++) {
            copy->bytes += import->values[row].len;
            copy->items++;
        }
    }
    return exit_code;
}

static int set_all(struct import *import)
{
    size_t count = table_count(import->table);
    int exit_code = EXIT_OK;
    for (size_t at = 0; exit_code == EXIT_OK && at < count;) {
        exit_code = set_some(import, &at);
        progress_show(&import->copy->progress, import->copy->items, at, count);
    }
    progress_clear(&import->copy->progress);
    if (exit_code != EXIT_OK && import->copy->items)
        tool_complain(import->copy->tool,
                      "%" PRIu64 " of %zu keys are set; the same import once more sets all of them again",
                      import->copy->items, count);
    return exit_code;
}

static int compare_slots(const void *a, const void *b)
{
    const struct table_row *one = a, *other = b;
    int order = (int)key_slot(one->key) - (int)key_slot(other->key);
    return order ? order : bytes_compare(one->key, other->key);
}

static int import_rows(struct import *import)
{
    size_t count = table_count(import->table);
    struct table_row *rows = table_rows(import->table);
    import->refs = calloc(count, sizeof *import->refs);
    import->values = calloc(count, sizeof *import->values);
    CHECK(import->refs && import->values && batch_init(&import->calls, import->copy->tool, CALLS) == 0);
    qsort(rows, count, sizeof *rows, compare_slots);
    int exit_code = EXIT_OK;
    for (size_t i = 0; i < count && exit_code == EXIT_OK; i++) {
        import->refs[i] = kv_ref_key(rows[i].key);
        import->values[i] = rows[i].value;
        if (rows[i].value.len > READ_BYTES_MAX - KEY_BYTES_MAX - ROW_BYTES)
            exit_code =
                refuse(import, &rows[i], "has a value that is too long for one request: write it through a mount");
    }
    if (exit_code == EXIT_OK)
        exit_code = check_places(import);
    if (exit_code == EXIT_OK)
        exit_code = set_all(import);
    batch_close(&import->calls);
    free(import->refs);
    free(import->values);
    return exit_code;
}

int table_import(struct copy *copy, enum table_format format, const char *file, const char *directory)
{
    struct table table = {0};
    struct import import = {.copy = copy, .file = strcmp(file, "-") == 0 ? "standard input" : file, .table = &table};
    struct errmsg errmsg = {0};
    int exit_code = EXIT_FAILED, rc = read_file(file, &table.text);
    if (rc == 0)
        rc = table_parse(&table, format, &errmsg);
    if (rc == 0)
        rc = table_place(&table, bytes_of(directory), &errmsg);
    if (rc < 0)
        tool_complain(copy->tool, "%s: %s%s", import.file, errmsg.text[0] ? errmsg.text : error_text(rc),
                      errmsg.text[0] ? "; nothing is changed" : "");
    else
        exit_code = table_count(&table) ? import_rows(&import) : EXIT_OK;
    table_close(&table);
    return exit_code;
}

/* --- export ------------------------------------------------------------------------------------------------------- */

struct sink_table {
    struct sink sink; /* first */
    enum table_format format;
    const char *directory; /* the key that all paths are below */
    struct buf value;      /* value of the current file */
    bool begun;            /* the directory exists */
    uint64_t rows;
    uint64_t left_out;
};

static void write_row(struct sink_table *to, struct copy *copy, const struct item *item, struct bytes value)
{
    table_write_row(stdout, to->format, to->rows++ == 0, bytes_of(item->path), value);
    if (ferror(stdout) && output_failed())
        copy->unreachable = -EPIPE; /* the reader of stdout has gone */
}

/* Writes another name of a file whose value was written before and is not in memory any more. */
static int write_link(struct sink_table *to, struct copy *copy, const struct item *item)
{
    char key[KEY_BYTES_MAX + 1];
    snprintf(key, sizeof key, "%s%s%s", to->directory, *to->directory ? "/" : "", item->path);
    struct kv_request get = {.op = KV_OP_GET, .node = tool_ref(key)};
    const struct kv_reply *reply = tool_call(copy->tool, &get);
    if (!reply->error)
        write_row(to, copy, item, kv_reply_bytes(reply));
    return reply->error == -ENOENT ? 0 : reply->error;
}

static int table_make(struct sink *sink, struct copy *copy, const struct item *item)
{
    struct sink_table *to = (struct sink_table *)sink;
    to->value.len = 0;
    if (!to->begun)
        table_write_begin(stdout, to->format);
    to->begun = true;
    if (S_ISREG(item->mode))
        return item->size > READ_BYTES_MAX ? -EFBIG : item->link ? write_link(to, copy, item) : 0;
    to->left_out += !S_ISDIR(item->mode);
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

static int table_take(struct sink *sink, struct copy *copy, const struct item *item, uint64_t offset,
                      struct bytes piece)
{
    struct sink_table *to = (struct sink_table *)sink;
    (void)copy, (void)item;
    int rc = offset + piece.len > READ_BYTES_MAX ? -EFBIG : fill(&to->value, offset);
    return rc < 0 ? rc : buf_append(&to->value, piece.data, piece.len);
}

static int table_end(struct sink *sink, struct copy *copy, const struct item *item, int rc)
{
    struct sink_table *to = (struct sink_table *)sink;
    rc = rc < 0 ? rc : fill(&to->value, item->size);
    if (rc == 0)
        write_row(to, copy, item, buf_bytes(&to->value));
    return rc;
}

static int table_leave(struct sink *sink, struct copy *copy, const struct item *item)
{
    (void)sink, (void)copy, (void)item;
    return 0;
}

static int table_finish(struct sink *sink, struct copy *copy)
{
    struct sink_table *to = (struct sink_table *)sink;
    if (to->begun)
        table_write_end(stdout, to->format);
    progress_clear(&copy->progress);
    if (to->left_out)
        tool_complain(copy->tool,
                      "%" PRIu64 " symbolic links, pipes, sockets and devices are left out: they have no value",
                      to->left_out);
    return 0;
}

static void table_sink_close(struct sink *sink)
{
    buf_close(&((struct sink_table *)sink)->value);
    free(sink);
}

struct sink *sink_table_new(enum table_format format, const char *directory)
{
    struct sink_table *sink = calloc(1, sizeof *sink);
    if (!sink)
        return NULL;
    sink->sink = (struct sink){.make = table_make,
                               .write = table_take,
                               .end = table_end,
                               .leave = table_leave,
                               .finish = table_finish,
                               .close = table_sink_close};
    sink->format = format;
    sink->directory = directory;
    return &sink->sink;
}
