#include "kvcore/client/watch/recent_cursors.h"

#include <stdlib.h>
#include <xxhash.h>

struct recent_cursor {
    TAILQ_ENTRY(recent_cursor) list;
    uint64_t name;
    size_t len;
    char cursor[];
};

static void take_out(struct recent_list *list, struct recent_cursor *kept)
{
    TAILQ_REMOVE(&list->cursors, kept, list);
    list->bytes -= sizeof *kept + kept->len;
}

static void put_in(struct recent_list *list, struct recent_cursor *kept)
{
    while (list->bytes && list->bytes + sizeof *kept + kept->len > RECENT_CURSORS_BYTES) {
        struct recent_cursor *oldest = TAILQ_LAST(&list->cursors, recent_head);
        take_out(list, oldest);
        free(oldest);
    }
    TAILQ_INSERT_HEAD(&list->cursors, kept, list);
    list->bytes += sizeof *kept + kept->len;
}

static struct recent_cursor *find(const struct recent_list *list, uint64_t name)
{
    struct recent_cursor *kept = TAILQ_FIRST(&list->cursors);
    while (kept && kept->name != name)
        kept = TAILQ_NEXT(kept, list);
    return kept;
}

static void list_close(struct recent_list *list)
{
    struct recent_cursor *next;
    for (struct recent_cursor *kept = TAILQ_FIRST(&list->cursors); kept; kept = next) {
        next = TAILQ_NEXT(kept, list);
        free(kept);
    }
}

void recent_cursors_init(struct recent_cursors *recent)
{
    *recent = (struct recent_cursors){0};
    TAILQ_INIT(&recent->given.cursors);
    TAILQ_INIT(&recent->used.cursors);
}

void recent_cursors_close(struct recent_cursors *recent)
{
    list_close(&recent->given);
    list_close(&recent->used);
    recent_cursors_init(recent);
}

uint64_t recent_cursors_name(struct bytes cursor) { return XXH3_64bits(cursor.data, cursor.len) >> 11; }

void recent_cursors_add(struct recent_cursors *recent, struct bytes cursor)
{
    struct recent_cursor *kept = malloc(sizeof *kept + cursor.len);
    if (!kept)
        return;
    kept->name = recent_cursors_name(cursor);
    kept->len = cursor.len;
    memcpy(kept->cursor, cursor.data, cursor.len);
    put_in(&recent->given, kept);
}

struct bytes recent_cursors_use(struct recent_cursors *recent, uint64_t name)
{
    struct recent_cursor *kept = find(&recent->given, name);
    if (kept) {
        take_out(&recent->given, kept);
        put_in(&recent->used, kept);
    } else {
        kept = find(&recent->used, name);
    }
    return kept ? (struct bytes){kept->cursor, kept->len} : (struct bytes){0};
}
