#include "kvcore/client/watch/watch_cursor.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/watch/events.h"

#include <inttypes.h>
#include <stdlib.h>
#include <xxhash.h>

/* --- parts ------------------------------------------------------------------------------------------------------ */

static struct cursor_part *part_of(const struct watch_cursor *cursor, uint32_t shard)
{
    for (size_t i = 0; i < cursor->count; i++)
        if (cursor->parts[i].shard == shard)
            return &cursor->parts[i];
    return NULL;
}

static int part_add(struct watch_cursor *cursor, struct cursor_part part)
{
    if (cursor->count == CURSOR_PARTS_MAX)
        return -ERANGE;
    struct cursor_part *parts = reallocarray(cursor->parts, cursor->count + 1, sizeof *parts);
    if (!parts)
        return -ENOMEM;
    cursor->parts = parts;
    parts[cursor->count++] = part;
    return 0;
}

/* A shard without slots has no events until a later marker mentions it. */
static bool is_idle(const struct cursor_part *part) { return part->emptied && part->mentioned <= part->emptied; }

/* Returns the idle part that replaces a wrong guess. Migration 1 does not exist, because the first version of a map has
 * no migrations. */
static struct cursor_part ruled_out(uint32_t shard) { return (struct cursor_part){.shard = shard, .emptied = 1}; }

void watch_cursor_close(struct watch_cursor *cursor)
{
    free(cursor->parts);
    *cursor = (struct watch_cursor){0};
}

bool watch_cursor_is_resolved(const struct watch_cursor *cursor)
{
    for (size_t i = 0; i < cursor->count; i++)
        if (cursor->parts[i].stage == CURSOR_STARTING || cursor->parts[i].stage == CURSOR_GUESSED)
            return false;
    return true;
}

const struct cursor_part *watch_cursor_sole_part(const struct watch_cursor *cursor)
{
    const struct cursor_part *sole = NULL;
    for (size_t i = 0; i < cursor->count; i++) {
        if (is_idle(&cursor->parts[i]))
            continue;
        if (sole)
            return NULL;
        sole = &cursor->parts[i];
    }
    return sole && sole->stage == CURSOR_KNOWN && sole->mentioned <= sole->passed ? sole : NULL;
}

/* --- starting --- */

struct shard_set {
    uint64_t words[SHARD_NUMBER_MAX / 64 + 1];
};

static void shard_set_add(struct shard_set *set, uint32_t shard) { set->words[shard / 64] |= 1ull << shard % 64; }

static bool shard_set_has(const struct shard_set *set, uint32_t shard)
{
    return set->words[shard / 64] >> shard % 64 & 1;
}

static void find_owners(const struct slot_map *map, struct shard_set *owners)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        shard_set_add(owners, map->owners[slot]);
}

static void find_copies(const struct slot_map *map, const struct spread_dir *dir, struct shard_set *owners)
{
    struct slot_set slots;
    spread_subtree_slots(&map->spreads, dir, &slots);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot_set_has(&slots, slot))
            shard_set_add(owners, map->owners[slot]);
}

static void find_concerned(const struct slot_map *map, const struct kv_request *request, struct shard_set *concerned)
{
    bool all = request->inode_count == 0;
    for (size_t i = 0; i < request->inode_count; i++) {
        struct bytes key = request->inodes[i].name;
        const struct spread_dir *dir = spread_by_key(&map->spreads, key);
        all |= dir == &spread_root;
        shard_set_add(concerned, map->owners[slot_map_key_slot(map, key)]);
        if (dir && !all)
            find_copies(map, dir, concerned);
    }
    if (all)
        find_owners(map, concerned);
}

/* Independent nodes write no markers, so a cursor is valid only while the slot assignment is unchanged. */
static uint64_t ring_hash(const struct slot_map *map) { return XXH3_64bits(map->owners, sizeof map->owners) >> 32; }

bool watch_cursor_matches_map(const struct watch_cursor *cursor, const struct slot_map *map)
{
    return cursor->cluster == map->cluster && (map->cluster || cursor->start_version == ring_hash(map));
}

int watch_cursor_begin(struct watch_cursor *cursor, const struct slot_map *map, const struct kv_request *request)
{
    struct shard_set owners = {0}, concerned = {0};
    find_owners(map, &owners);
    find_concerned(map, request, &concerned);
    watch_cursor_close(cursor);
    *cursor =
        (struct watch_cursor){.cluster = map->cluster, .start_version = map->cluster ? map->version : ring_hash(map)};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++) {
        uint32_t shard = map->shards[i].number;
        const struct map_migration *migration = slot_map_migration_of(map, shard);
        struct cursor_part part = {.shard = shard,
                                   .stage = shard_set_has(&concerned, shard) ? CURSOR_STARTING : CURSOR_UNREAD,
                                   .passed = migration ? migration->number - 1 : map->version};
        if (shard_set_has(map->cluster ? &owners : &concerned, shard))
            rc = part_add(cursor, part);
    }
    return rc;
}

int watch_cursor_guess(struct watch_cursor *cursor, const struct slot_map *map, const struct kv_request *request)
{
    struct shard_set owners = {0};
    bool has_history = request->options & KV_OPT_HISTORY;
    find_owners(map, &owners);
    watch_cursor_close(cursor);
    *cursor = (struct watch_cursor){.cluster = map->cluster, .start_version = map->cluster ? 0 : ring_hash(map)};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++)
        if (has_history || shard_set_has(&owners, map->shards[i].number))
            rc = part_add(cursor, (struct cursor_part){.shard = map->shards[i].number,
                                                       .stage = CURSOR_GUESSED,
                                                       .has_history = has_history,
                                                       .history = request->if_version,
                                                       .index = request->offset});
    return rc == 0 && !has_history && cursor->count > 1 ? -ERANGE : rc;
}

/* --- requests --- */

bool watch_cursor_prepare_request(const struct watch_cursor *cursor, size_t number, struct kv_request *request)
{
    const struct cursor_part *part = &cursor->parts[number];
    if (is_idle(part) || (part->stage == CURSOR_UNREAD && !cursor->cluster))
        return false;
    request->options &= KV_OPT_LIMIT | KV_OPT_LONG;
    request->options |= (cursor->cluster ? KV_OPT_MAP : 0) | (part->stage == CURSOR_STARTING ? 0 : KV_OPT_SINCE) |
                        (part->has_history ? KV_OPT_HISTORY : 0);
    request->map_version = cursor->start_version;
    request->offset = part->index;
    request->if_version = part->history;
    return true;
}

bool watch_cursor_rule_out(struct watch_cursor *cursor, size_t number)
{
    if (cursor->parts[number].stage != CURSOR_GUESSED)
        return false;
    cursor->parts[number] = ruled_out(cursor->parts[number].shard);
    return !watch_cursor_is_resolved(cursor);
}

/* --- replies --- */

/* The guess for the part `right` was correct, which rules out the others. */
static void resolve_guess(struct watch_cursor *cursor, size_t right)
{
    for (size_t i = 0; i < cursor->count; i++)
        if (i != right && cursor->parts[i].stage == CURSOR_GUESSED)
            cursor->parts[i] = ruled_out(cursor->parts[i].shard);
    cursor->parts[right].stage = CURSOR_KNOWN;
}

/* Records that a marker mentions this shard, so that the shard is queried until it returns that marker. */
static int mention_shard(struct watch_cursor *cursor, uint32_t shard, uint64_t migration)
{
    struct cursor_part *part = part_of(cursor, shard);
    if (!part)
        return part_add(cursor, (struct cursor_part){.shard = shard, .mentioned = migration});
    if (part->mentioned < migration)
        part->mentioned = migration;
    return 0;
}

/* Returns whether the cursor has passed all of the source's events before this migration. A source that the cursor has
 * never read owned no slots at start_version. */
static bool has_passed_source(const struct watch_cursor *cursor, const struct event *marker)
{
    const struct cursor_part *source = part_of(cursor, marker->from_shard);
    if (source && source->passed >= marker->migration)
        return true;
    return marker->migration <= cursor->start_version &&
           (!source || (source->stage == CURSOR_UNREAD && !source->passed));
}

/* Returns 0 if the marker was passed, 1 if it must wait for the source, or an error. */
static int pass_marker(struct watch_cursor *cursor, size_t number, const struct event *marker)
{
    bool gains = marker->to_shard == cursor->parts[number].shard;
    /* A cursor that started at a single shard has missed nothing at the other shards until that shard gives slots
     * away. */
    if (!cursor->start_version && !gains)
        cursor->start_version = marker->migration - 1;
    if (gains && cursor->start_version && !has_passed_source(cursor, marker)) {
        int rc = mention_shard(cursor, marker->from_shard, marker->migration);
        return rc < 0 ? rc : 1;
    }
    int rc = mention_shard(cursor, marker->to_shard, marker->migration);
    struct cursor_part *part = &cursor->parts[number];
    if (part->passed < marker->migration)
        part->passed = marker->migration;
    if (marker->emptied)
        part->emptied = marker->migration;
    return rc;
}

static bool is_valid_marker(const struct event *marker)
{
    return marker->migration > 1 && marker->from_shard && marker->from_shard <= SHARD_NUMBER_MAX && marker->to_shard &&
           marker->to_shard <= SHARD_NUMBER_MAX;
}

static bool last_row(const struct kv_reply *reply, struct event *ret_last)
{
    size_t at = reply->count;
    while (at > 0 && !reply->fields[--at].starts_row)
        continue;
    return events_next(reply, &at, ret_last) && !ret_last->kind.data && !ret_last->migration;
}

int watch_cursor_consume(struct watch_cursor *cursor, size_t number, const struct kv_reply *reply, size_t *at,
                         bool includes_root, struct buf *rows)
{
    struct event row, last;
    if (!last_row(reply, &last))
        return -EPROTO;
    if (cursor->parts[number].stage == CURSOR_GUESSED)
        resolve_guess(cursor, number);
    for (size_t next = *at; events_next(reply, &next, &row); *at = next) {
        int rc = 0;
        if (row.migration)
            rc = is_valid_marker(&row) ? pass_marker(cursor, number, &row) : -EPROTO;
        else if (row.kind.data && (row.key.len || includes_root))
            rc = buf_append(rows, &reply->fields[*at], (next - *at) * sizeof *reply->fields);
        if (rc != 0)
            return rc;
        struct cursor_part *part = &cursor->parts[number];
        part->stage = CURSOR_KNOWN;
        part->has_history = true;
        part->history = last.history;
        part->index = row.index;
    }
    return 0;
}

/* --- text form --- */

int watch_cursor_encode(const struct watch_cursor *cursor, struct buf *out)
{
    CHECK(watch_cursor_is_resolved(cursor));
    int rc = buf_printf(out, "%" PRIx64 ".%" PRIx64, cursor->cluster, cursor->start_version);
    for (size_t i = 0; rc == 0 && i < cursor->count; i++) {
        const struct cursor_part *part = &cursor->parts[i];
        rc = buf_printf(out, "-%" PRIx32 ".%" PRIx64 ".%" PRIx64 ".%" PRIx64, part->shard, part->passed,
                        part->mentioned, part->emptied);
        if (rc == 0 && part->stage == CURSOR_KNOWN)
            rc = buf_printf(out, ".%" PRIx64 ".%" PRIx64, part->history, part->index);
    }
    return rc;
}

enum { HEAD_NUMBERS = 2, UNREAD_NUMBERS = 4, KNOWN_NUMBERS = 6 };

/* Reads dot-separated numbers up to a dash or the end. Returns their count, or 0 if the text is invalid. */
static size_t read_numbers(struct bytes text, size_t *at, uint64_t numbers[KNOWN_NUMBERS])
{
    static const char digits[] = "0123456789abcdef";
    for (size_t count = 0; count < KNOWN_NUMBERS; ++*at) {
        size_t first = *at;
        const char *digit;
        numbers[count] = 0;
        for (; *at < text.len && (digit = memchr(digits, text.data[*at], sizeof digits - 1)); ++*at)
            numbers[count] = numbers[count] << 4 | (uint64_t)(digit - digits);
        if (*at == first || *at - first > 16)
            return 0;
        count++;
        if (*at == text.len || text.data[*at] == '-')
            return count;
        if (text.data[*at] != '.')
            return 0;
    }
    return 0;
}

static int decode_part(struct watch_cursor *cursor, struct bytes text, size_t *at)
{
    uint64_t numbers[KNOWN_NUMBERS] = {0};
    size_t count = read_numbers(text, at, numbers);
    if ((count != UNREAD_NUMBERS && count != KNOWN_NUMBERS) || !numbers[0] || numbers[0] > SHARD_NUMBER_MAX ||
        part_of(cursor, (uint32_t)numbers[0]) || cursor->count == CURSOR_PARTS_MAX)
        return -EINVAL;
    return part_add(cursor, (struct cursor_part){.shard = (uint32_t)numbers[0],
                                                 .stage = count == KNOWN_NUMBERS ? CURSOR_KNOWN : CURSOR_UNREAD,
                                                 .has_history = count == KNOWN_NUMBERS,
                                                 .passed = numbers[1],
                                                 .mentioned = numbers[2],
                                                 .emptied = numbers[3],
                                                 .history = numbers[4],
                                                 .index = numbers[5]});
}

int watch_cursor_decode(struct watch_cursor *cursor, struct bytes text)
{
    uint64_t head[KNOWN_NUMBERS];
    size_t at = 0;
    watch_cursor_close(cursor);
    if (read_numbers(text, &at, head) != HEAD_NUMBERS || at == text.len)
        return -EINVAL;
    *cursor = (struct watch_cursor){.cluster = head[0], .start_version = head[1]};
    int rc = 0;
    while (rc == 0 && at++ < text.len)
        rc = decode_part(cursor, text, &at);
    return rc;
}
