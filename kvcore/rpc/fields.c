#include "kvcore/rpc/fields.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/base/version.h"

#include <stdarg.h>
#include <stdio.h>
#include <unistd.h>

enum { LABEL_BYTES_MAX = NAME_BYTES_MAX - 40 }; /* leaves room for the rest of a field's name */

static bool is_requested(const struct kv_fields *fields, const char *name)
{
    size_t section_len = strcspn(name, ".");
    if (fields->section.len == 0 || (!name[section_len] && !fields->label))
        return true;
    return bytes_equal(fields->section, bytes_make(name, section_len));
}

/* Builds the name with the label's value in the text buffer. */
static int insert_label(struct kv_fields *fields, struct kv_field *row)
{
    const char *name = row->name;
    struct bytes value = fields->label_value;
    size_t section_len = strcspn(name, ".");
    size_t len = value.len ? strnlen(value.data, value.len < LABEL_BYTES_MAX ? value.len : LABEL_BYTES_MAX) : 0;
    row->name = NULL;
    row->name_at = (uint32_t)fields->text->len;
    row->metric.label = fields->label;
    row->metric.label_at = (uint16_t)(section_len + 1);
    row->metric.label_len = (uint16_t)len;
    return buf_printf(fields->text, "%.*s.%.*s%s%c", (int)section_len, name, (int)len, len ? value.data : "",
                      name + section_len, 0);
}

/* The text buffer may still be reallocated. Until fields_finish, `number` therefore holds the offset of a text, and
 * `name_at` that of a name with a label. */
static void add(struct kv_fields *fields, struct kv_field row)
{
    fields->added = false;
    if (!is_requested(fields, row.name))
        return;
    row.metric.name = row.name;
    row.starts_row = fields->starts_row;
    fields->starts_row = false;
    if (fields->error == 0 && fields->label)
        fields->error = insert_label(fields, &row);
    if (fields->error == 0 && row.text.data) {
        row.number = fields->text->len;
        fields->error = buf_append(fields->text, row.text.data, row.text.len);
    }
    if (fields->error == 0)
        fields->error = buf_append(fields->rows, &row, sizeof row);
    fields->added = fields->error == 0;
}

void fields_number(struct kv_fields *fields, const char *name, uint64_t number)
{
    add(fields, (struct kv_field){.name = name, .number = number});
}

void fields_bytes(struct kv_fields *fields, const char *name, struct bytes text)
{
    add(fields, (struct kv_field){.name = name, .text = text.data ? text : bytes_of("")});
}

void fields_counter(struct kv_fields *fields, const char *name, uint64_t value, const char *help)
{
    add(fields, (struct kv_field){.name = name, .number = value, .metric = {.type = KV_COUNTER, .help = help}});
}

void fields_gauge(struct kv_fields *fields, const char *name, uint64_t value, const char *help)
{
    add(fields, (struct kv_field){.name = name, .number = value, .metric = {.type = KV_GAUGE, .help = help}});
}

void fields_histogram(struct kv_fields *fields, const char *name, const struct histogram *histogram, const char *help)
{
    char text[HISTOGRAM_TEXT_BYTES];
    const struct kv_metric metric = {.type = KV_HISTOGRAM, .help = help};
    add(fields, (struct kv_field){.name = name, .text = histogram_format(histogram, text), .metric = metric});
}

void fields_state(struct kv_fields *fields, const char *name, const char *value, const char *states, const char *help)
{
    const struct kv_metric metric = {.type = KV_STATE, .help = help, .states = states};
    add(fields, (struct kv_field){.name = name, .text = bytes_of(value), .metric = metric});
}

void fields_identity(struct kv_fields *fields, const char *name, const char *value, const char *help)
{
    const struct kv_metric metric = {.type = KV_IDENTITY, .help = help};
    add(fields, (struct kv_field){.name = name, .text = bytes_of(value), .metric = metric});
}

void fields_export_as(struct kv_fields *fields, const char *name)
{
    if (fields->added)
        ((struct kv_field *)(void *)(fields->rows->data + fields->rows->len))[-1].metric.name = name;
}

void fields_text(struct kv_fields *fields, const char *name, const char *format, ...)
{
    char line[512];
    va_list args;
    va_start(args, format);
    int len = vsnprintf(line, sizeof line, format, args);
    va_end(args);
    len = len < (int)sizeof line ? len : (int)sizeof line - 1;
    fields_bytes(fields, name, bytes_make(line, (size_t)len));
}

void fields_add_server(struct kv_fields *fields, const char *mode, uint64_t uptime_ms, bool is_ready)
{
    fields_identity(fields, "server.version", version_full, "The program's release and commit.");
    fields_identity(fields, "server.mode", mode, "The kind of program.");
    fields_number(fields, "server.pid", (uint64_t)getpid());
    fields_gauge(fields, "server.uptime_s", uptime_ms / 1000, "Time since the start.");
    fields_gauge(fields, "server.ready", is_ready, "1 while the program can do its job, as /readyz reports.");
    fields_counter(fields, "server.log_dropped", log_dropped_count(),
                   "Log lines dropped because the log was not read or could not be written.");
}

/* Moves a field to just after the earlier fields of its section. Several modules add to one section, and most decoders
 * would lose a value if a map had the same key twice. */
static void join_section(struct kv_field *rows, size_t at)
{
    const struct kv_field row = rows[at];
    const char *dot = strchr(row.name, '.');
    size_t to = dot ? at : 0;
    while (to > 0 && strncmp(rows[to - 1].name, row.name, (size_t)(dot + 1 - row.name)) != 0)
        to--;
    if (to == 0)
        return;
    memmove(rows + to + 1, rows + to, (at - to) * sizeof row);
    rows[to] = row;
}

int fields_finish(struct kv_fields *fields, struct kv_reply *reply)
{
    if (fields->error < 0)
        return fields->error;
    struct kv_field *rows = (struct kv_field *)fields->rows->data;
    size_t count = fields->rows->len / sizeof *rows;
    for (size_t i = 0; i < count; i++) {
        if (!rows[i].name)
            rows[i].name = fields->text->data + rows[i].name_at;
        if (rows[i].text.data)
            rows[i].text.data = fields->text->data ? fields->text->data + rows[i].number : "";
    }
    for (size_t i = 1; i < count; i++)
        join_section(rows, i);
    reply->kind = KV_REPLY_MAP;
    reply->fields = rows;
    reply->count = count;
    return 0;
}

int fields_finish_rows(struct kv_fields *fields, struct kv_reply *reply)
{
    int rc = fields_finish(fields, reply);
    if (rc == 0)
        reply->kind = KV_REPLY_ROWS;
    return rc;
}
