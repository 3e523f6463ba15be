#include "kvcore/topology/saved_state.h"

#include <stdio.h>
#include <stdlib.h>

static bool is_space(char letter) { return letter == ' ' || letter == '\t'; }

static struct bytes take_word(struct bytes *rest)
{
    size_t len = 0;
    while (len < rest->len && !is_space(rest->data[len]))
        len++;
    struct bytes word = bytes_make(rest->data, len);
    while (len < rest->len && is_space(rest->data[len]))
        len++;
    *rest = bytes_make(rest->data + len, rest->len - len);
    return word;
}

bool saved_state_next(struct bytes *rest, struct saved_entry *ret_entry)
{
    const char *end = rest->len ? memchr(rest->data, '\n', rest->len) : NULL;
    if (!end)
        return false;
    size_t len = (size_t)(end - rest->data);
    ret_entry->line = bytes_make(rest->data, len + 1);
    ret_entry->value = bytes_make(rest->data, len);
    ret_entry->kind = take_word(&ret_entry->value);
    ret_entry->name = take_word(&ret_entry->value);
    *rest = bytes_make(end + 1, rest->len - len - 1);
    return true;
}

bool saved_entry_is(const struct saved_entry *entry, const char *kind)
{
    return bytes_equal(entry->kind, bytes_of(kind));
}

bool saved_entry_is_state(const struct saved_entry *entry)
{
    return saved_entry_is(entry, "saved") || saved_entry_is(entry, "set") || saved_entry_is(entry, "user");
}

bool saved_state_find(struct bytes text, const char *kind, struct bytes name, struct saved_entry *ret_entry)
{
    for (struct saved_entry entry; saved_state_next(&text, &entry);)
        if (saved_entry_is(&entry, kind) && bytes_equal(entry.name, name)) {
            if (ret_entry)
                *ret_entry = entry;
            return true;
        }
    return false;
}

static uint64_t parse_number(struct bytes word, int base)
{
    char text[24];
    snprintf(text, sizeof text, "%.*s", (int)word.len, word.data);
    return strtoull(text, NULL, base);
}

struct saved_version saved_state_version(struct bytes text)
{
    for (struct saved_entry entry; saved_state_next(&text, &entry);)
        if (saved_entry_is(&entry, "saved"))
            return (struct saved_version){parse_number(entry.name, 16), parse_number(entry.value, 10)};
    return (struct saved_version){0};
}

bool saved_state_has_values(struct bytes text)
{
    struct saved_entry entry;
    for (struct bytes rest = text; saved_state_next(&rest, &entry);)
        if (saved_entry_is(&entry, "set") || saved_entry_is(&entry, "user"))
            return saved_state_version(text).generation > 0;
    return false;
}

bool saved_state_is_for(struct bytes text, uint64_t cluster)
{
    struct saved_version version = saved_state_version(text);
    return version.generation && (!cluster || version.cluster == cluster);
}

bool saved_state_is_ahead(struct bytes copy, struct bytes stored, uint64_t cluster)
{
    uint64_t generation = saved_state_version(copy).generation;
    if (!saved_state_is_for(stored, cluster))
        return generation > 0;
    return saved_state_is_for(copy, cluster) && generation > saved_state_version(stored).generation;
}

int saved_state_extract(struct bytes value, struct buf *out)
{
    int rc = 0;
    for (struct saved_entry entry; rc == 0 && saved_state_next(&value, &entry);)
        if (saved_entry_is_state(&entry))
            rc = buf_append(out, entry.line.data, entry.line.len);
    return rc;
}

int saved_state_select(struct bytes copy, struct bytes stored, uint64_t cluster, bool knows_store, struct buf *out)
{
    if (knows_store ? saved_state_is_ahead(copy, stored, cluster) : saved_state_version(copy).generation > 0)
        return saved_state_extract(copy, out);
    int rc = 0;
    bool is_usable = saved_state_is_for(stored, cluster);
    for (struct saved_entry entry; rc == 0 && is_usable && saved_state_next(&stored, &entry);)
        if (knows_store ? saved_entry_is_state(&entry) : saved_entry_is(&entry, "set"))
            rc = buf_append(out, entry.line.data, entry.line.len);
    return rc;
}

static bool is_replaced(const struct saved_entry *entry, struct bytes changes)
{
    bool is_user = saved_entry_is(entry, "user");
    return saved_state_find(changes, is_user ? "user" : "set", entry->name, NULL) ||
           saved_state_find(changes, is_user ? "-user" : "-set", entry->name, NULL);
}

static int append_unless_replaced(const struct saved_entry *entry, struct bytes changes, struct buf *out)
{
    bool is_kept = (saved_entry_is(entry, "set") || saved_entry_is(entry, "user")) && !is_replaced(entry, changes);
    return is_kept ? buf_append(out, entry->line.data, entry->line.len) : 0;
}

int saved_state_edit(struct bytes text, struct bytes changes, uint64_t cluster, struct buf *out)
{
    struct saved_entry entry;
    int rc = buf_printf(out, "saved %016llx %llu\n", (unsigned long long)cluster,
                        (unsigned long long)saved_state_version(text).generation + 1);
    while (rc == 0 && saved_state_next(&text, &entry))
        rc = append_unless_replaced(&entry, changes, out);
    while (rc == 0 && saved_state_next(&changes, &entry))
        rc = append_unless_replaced(&entry, changes, out);
    return rc;
}
