#include "kvcore/rpc/fields.h"

#include "kvcore/base/error.h"

#include <stdarg.h>
#include <stdio.h>

static bool is_requested(const struct kv_fields *fields, const char *name)
{
    const char *dot = strchr(name, '.');
    if (fields->section.len == 0 || !dot)
        return true;
    return bytes_equal(fields->section, bytes_make(name, (size_t)(dot - name)));
}

static void add(struct kv_fields *fields, struct kv_field row)
{
    row.starts_row = fields->starts_row;
    fields->starts_row = false;
    if (fields->error == 0)
        fields->error = buf_append(fields->rows, &row, sizeof row);
}

void fields_number(struct kv_fields *fields, const char *name, uint64_t number)
{
    if (is_requested(fields, name))
        add(fields, (struct kv_field){.name = name, .number = number});
}

void fields_bytes(struct kv_fields *fields, const char *name, struct bytes text)
{
    if (!is_requested(fields, name))
        return;
    /* The text buffer may still be reallocated. Until fields_finish, `number` therefore holds the text's offset, and
     * text.data only indicates that the field is text. */
    add(fields, (struct kv_field){.name = name, .number = fields->text->len, .text = {"", text.len}});
    if (fields->error == 0)
        fields->error = buf_append(fields->text, text.data, text.len);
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
    for (size_t i = 0; i < count; i++)
        if (rows[i].text.data)
            rows[i].text.data = fields->text->data ? fields->text->data + rows[i].number : "";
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
