#include "kvcore/client/watch/events.h"

#include "kvcore/text/quote.h"

#include <inttypes.h>

static void read_long_field(const struct kv_field *field, struct event *event)
{
    if (strcmp(field->name, "id") == 0)
        event->id = field->number;
    else if (strcmp(field->name, "parent") == 0)
        event->parent = field->number;
    else if (strcmp(field->name, "to_parent") == 0)
        event->to_parent = field->number;
    else if (strcmp(field->name, "mode") == 0)
        event->mode = (uint32_t)field->number;
    else if (strcmp(field->name, "closed") == 0)
        event->closed = field->number;
    else if (strcmp(field->name, "moved") == 0)
        event->moved = field->number;
}

bool events_next(const struct kv_reply *reply, size_t *at, struct event *ret_event)
{
    if (*at >= reply->count)
        return false;
    *ret_event = (struct event){0};
    do {
        const struct kv_field *field = &reply->fields[(*at)++];
        if (strcmp(field->name, "index") == 0)
            ret_event->index = field->number;
        else if (strcmp(field->name, "history") == 0)
            ret_event->history = field->number;
        else if (strcmp(field->name, "time_ns") == 0)
            ret_event->time_ns = field->number;
        else if (strcmp(field->name, "event") == 0)
            ret_event->kind = field->text;
        else if (strcmp(field->name, "key") == 0)
            ret_event->key = field->text;
        else if (strcmp(field->name, "to") == 0)
            ret_event->to = field->text;
        else if (strcmp(field->name, "dir") == 0)
            ret_event->dir = field->number;
        else if (strcmp(field->name, "cursor") == 0)
            ret_event->cursor = field->text;
        else if (strcmp(field->name, "move") == 0)
            ret_event->migration = field->number;
        else if (strcmp(field->name, "source") == 0)
            ret_event->from_shard = (uint32_t)field->number;
        else if (strcmp(field->name, "target") == 0)
            ret_event->to_shard = (uint32_t)field->number;
        else if (strcmp(field->name, "emptied") == 0)
            ret_event->emptied = field->number;
        else
            read_long_field(field, ret_event);
    } while (*at < reply->count && !reply->fields[*at].starts_row);
    return true;
}

void event_continue(struct kv_request *request, const struct event *last, struct buf *cursor)
{
    cursor->len = 0;
    request->options &= ~KV_OPT_CURSOR;
    /* If memory runs out, the client still finds the cursor by `history` (recent_cursors.h). */
    if (last->cursor.len && buf_append(cursor, last->cursor.data, last->cursor.len) == 0)
        request->options |= KV_OPT_CURSOR;
    request->after = buf_bytes(cursor);
    request->options |= KV_OPT_SINCE | KV_OPT_HISTORY;
    request->offset = last->index;
    request->if_version = last->history;
}

/* Returns whether a shell loop with `read -r index event key` would misread the key: a newline splits the line, `read`
 * strips leading and trailing whitespace, and a key that looks quoted would be unquoted. */
static bool is_ambiguous(struct bytes key, bool one_of_two)
{
    return memchr(key.data, '\n', key.len) || strchr(" \t", key.data[0]) || strchr(" \t", key.data[key.len - 1]) ||
           (key.len >= 2 && memcmp(key.data, "$'", 2) == 0) || (one_of_two && memmem(key.data, key.len, " -> ", 4));
}

static void print_key(FILE *out, struct bytes key, bool raw, bool one_of_two)
{
    if (key.len == 0)
        fputc('/', out);
    else if (raw && is_ambiguous(key, one_of_two))
        quote_escaped(out, key);
    else if (!raw && quote_needed(key))
        quote_name(out, key);
    else
        fwrite(key.data, 1, key.len, out);
}

void event_print(FILE *out, const struct event *event, bool raw)
{
    fprintf(out, "%" PRIu64 " %.*s ", event->index, (int)event->kind.len, event->kind.data);
    print_key(out, event->key, raw, event->to.data);
    if (event->to.data) {
        fputs(" -> ", out);
        print_key(out, event->to, raw, true);
    }
    fputc('\n', out);
}
