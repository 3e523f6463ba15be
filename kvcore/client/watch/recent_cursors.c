#include "kvcore/client/watch/recent_cursors.h"

#include <stdlib.h>
#include <xxhash.h>

struct recent_cursor {
    TAILQ_ENTRY(recent_cursor) list;
    uint64_t hash;
    size_t len;
    char cursor[];
};

static void list_remove(struct recent_list *list, struct recent_cursor *entry)
{
    TAILQ_REMOVE(&list->cursors, entry, list);
    list->bytes -= sizeof *entry + entry->len;
}

static void list_insert(struct recent_list *list, struct recent_cursor *entry)
{
    while (list->bytes && list->bytes + sizeof *entry + entry->len > RECENT_CURSORS_BYTES) {
        struct recent_cursor *oldest = TAILQ_LAST(&list->cursors, recent_head);
        list_remove(list, oldest);
        free(oldest);
    }
    TAILQ_INSERT_HEAD(&list->cursors, entry, list);
    list->bytes += sizeof *entry + entry->len;
}

static struct recent_cursor *find(const struct recent_list *list, uint64_t hash)
{
    struct recent_cursor *entry = TAILQ_FIRST(&list->cursors);
    while (entry && entry->hash != hash)
        entry = TAILQ_NEXT(entry, list);
    return entry;
}

static void list_close(struct recent_list *list)
{
    struct recent_cursor *next;
    for (struct recent_cursor *entry = TAILQ_FIRST(&list->cursors); entry; entry = next) {
        next = TAILQ_NEXT(entry, list);
        free(entry);
    }
}

void recent_cursors_init(struct recent_cursors *recent)
{
    *recent = (struct recent_cursors){0};
    TAILQ_INIT(&recent->issued.cursors);
    TAILQ_INIT(&recent->used.cursors);
}

void recent_cursors_close(struct recent_cursors *recent)
{
    list_close(&recent->issued);
    list_close(&recent->used);
    recent_cursors_init(recent);
}

uint64_t recent_cursors_hash(struct bytes cursor) { return XXH3_64bits(cursor.data, cursor.len) >> 11; }

void recent_cursors_add(struct recent_cursors *recent, struct bytes cursor)
{
    struct recent_cursor *entry = malloc(sizeof *entry + cursor.len);
    if (!entry)
        return;
    entry->hash = recent_cursors_hash(cursor);
    entry->len = cursor.len;
    memcpy(entry->cursor, cursor.data, cursor.len);
    list_insert(&recent->issued, entry);
}

struct bytes recent_cursors_use(struct recent_cursors *recent, uint64_t hash)
{
    struct recent_cursor *entry = find(&recent->issued, hash);
    if (entry) {
        list_remove(&recent->issued, entry);
        list_insert(&recent->used, entry);
    } else {
        entry = find(&recent->used, hash);
    }
    return entry ? (struct bytes){entry->cursor, entry->len} : (struct bytes){0};
}
