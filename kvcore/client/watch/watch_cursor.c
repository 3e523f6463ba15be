#include "kvcore/client/watch/watch_cursor.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/watch/events.h"

#include <inttypes.h>
#include <stdlib.h>
#include <xxhash.h>

/* --- parts ------------------------------------------------------------------------------------------------------ */

static struct watch_part *part_of(const struct watch_place *place, uint32_t shard)
{
    for (size_t i = 0; i < place->count; i++)
        if (place->parts[i].shard == shard)
            return &place->parts[i];
    return NULL;
}

static int part_add(struct watch_place *place, struct watch_part part)
{
    if (place->count == PLACE_PARTS_MAX)
        return -ERANGE;
    struct watch_part *parts = reallocarray(place->parts, place->count + 1, sizeof *parts);
    if (!parts)
        return -ENOMEM;
    place->parts = parts;
    parts[place->count++] = part;
    return 0;
}

/* A shard without slots has no events until a later mark names it. */
static bool rests(const struct watch_part *part) { return part->emptied && part->named <= part->emptied; }

/* What is left of a wrong guess: a shard that no mark has named yet. Move 1 does not exist, since the first version of
 * a map has no moves. */
static struct watch_part ruled_out(uint32_t shard) { return (struct watch_part){.shard = shard, .emptied = 1}; }

void watch_place_close(struct watch_place *place)
{
    free(place->parts);
    *place = (struct watch_place){0};
}

bool watch_place_is_settled(const struct watch_place *place)
{
    for (size_t i = 0; i < place->count; i++)
        if (place->parts[i].stage == PLACE_STARTING || place->parts[i].stage == PLACE_GUESSED)
            return false;
    return true;
}

const struct watch_part *watch_place_sole_part(const struct watch_place *place)
{
    const struct watch_part *sole = NULL;
    for (size_t i = 0; i < place->count; i++) {
        if (rests(&place->parts[i]))
            continue;
        if (sole)
            return NULL;
        sole = &place->parts[i];
    }
    return sole && sole->stage == PLACE_KNOWN && sole->named <= sole->move ? sole : NULL;
}

/* --- beginning -------------------------------------------------------------------------------------------------- */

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

static void find_concerned(const struct slot_map *map, const struct kv_request *request, struct shard_set *concerned)
{
    bool all = request->node_count == 0;
    for (size_t i = 0; i < request->node_count; i++) {
        all |= request->nodes[i].name.len == 0;
        shard_set_add(concerned, map->owners[key_slot(request->nodes[i].name)]);
    }
    if (all)
        find_owners(map, concerned);
}

/* Independent nodes leave no marks, so a place holds only while each slot has the same node. */
static uint64_t ring_name(const struct slot_map *map) { return XXH3_64bits(map->owners, sizeof map->owners) >> 32; }

bool watch_place_fits(const struct watch_place *place, const struct slot_map *map)
{
    return place->cluster == map->cluster && (map->cluster || place->began == ring_name(map));
}

int watch_place_begin(struct watch_place *place, const struct slot_map *map, const struct kv_request *request)
{
    struct shard_set owners = {0}, concerned = {0};
    find_owners(map, &owners);
    find_concerned(map, request, &concerned);
    watch_place_close(place);
    *place = (struct watch_place){.cluster = map->cluster, .began = map->cluster ? map->version : ring_name(map)};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++) {
        uint32_t shard = map->shards[i].number;
        const struct map_migration *move = slot_map_migration_of(map, shard);
        struct watch_part part = {.shard = shard,
                                  .stage = shard_set_has(&concerned, shard) ? PLACE_STARTING : PLACE_UNREAD,
                                  .move = move ? move->number - 1 : map->version};
        if (shard_set_has(map->cluster ? &owners : &concerned, shard))
            rc = part_add(place, part);
    }
    return rc;
}

int watch_place_guess(struct watch_place *place, const struct slot_map *map, const struct kv_request *request)
{
    struct shard_set owners = {0};
    bool has_history = request->options & KV_OPT_HISTORY;
    find_owners(map, &owners);
    watch_place_close(place);
    *place = (struct watch_place){.cluster = map->cluster, .began = map->cluster ? 0 : ring_name(map)};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < map->shard_count; i++)
        if (has_history || shard_set_has(&owners, map->shards[i].number))
            rc = part_add(place, (struct watch_part){.shard = map->shards[i].number,
                                                     .stage = PLACE_GUESSED,
                                                     .has_history = has_history,
                                                     .history = request->if_version,
                                                     .index = request->offset});
    return rc == 0 && !has_history && place->count > 1 ? -ERANGE : rc;
}

/* --- asking ----------------------------------------------------------------------------------------------------- */

bool watch_place_ask(const struct watch_place *place, size_t number, struct kv_request *request)
{
    const struct watch_part *part = &place->parts[number];
    if (rests(part) || (part->stage == PLACE_UNREAD && !place->cluster))
        return false;
    request->options &= KV_OPT_LIMIT;
    request->options |= (place->cluster ? KV_OPT_MAP : 0) | (part->stage == PLACE_STARTING ? 0 : KV_OPT_SINCE) |
                        (part->has_history ? KV_OPT_HISTORY : 0);
    request->map_version = place->began;
    request->offset = part->index;
    request->if_version = part->history;
    return true;
}

bool watch_place_rule_out(struct watch_place *place, size_t number)
{
    if (place->parts[number].stage != PLACE_GUESSED)
        return false;
    place->parts[number] = ruled_out(place->parts[number].shard);
    return !watch_place_is_settled(place);
}

/* --- answers ---------------------------------------------------------------------------------------------------- */

/* One guess was right, so the others are wrong. */
static void settle_guess(struct watch_place *place, size_t right)
{
    for (size_t i = 0; i < place->count; i++)
        if (i != right && place->parts[i].stage == PLACE_GUESSED)
            place->parts[i] = ruled_out(place->parts[i].shard);
    place->parts[right].stage = PLACE_KNOWN;
}

/* A mark has named this shard, so it is asked until it has shown that mark. */
static int name_shard(struct watch_place *place, uint32_t shard, uint64_t move)
{
    struct watch_part *part = part_of(place, shard);
    if (!part)
        return part_add(place, (struct watch_part){.shard = shard, .named = move});
    if (part->named < move)
        part->named = move;
    return 0;
}

/* Has the watcher all that the source has told before this move? A source that the place has never asked had no slots
 * in the map `began`. */
static bool follows_source(const struct watch_place *place, const struct event *mark)
{
    const struct watch_part *source = part_of(place, mark->from_shard);
    if (source && source->move >= mark->move)
        return true;
    return mark->move <= place->began && (!source || (source->stage == PLACE_UNREAD && !source->move));
}

/* 0: the mark is passed; 1: it has to wait; or an error. */
static int pass_mark(struct watch_place *place, size_t number, const struct event *mark)
{
    bool gains = mark->to_shard == place->parts[number].shard;
    /* A watcher that knows a single shard has read all others to their ends, until that shard gives slots away. */
    if (!place->began && !gains)
        place->began = mark->move - 1;
    if (gains && place->began && !follows_source(place, mark)) {
        int rc = name_shard(place, mark->from_shard, mark->move);
        return rc < 0 ? rc : 1;
    }
    int rc = name_shard(place, mark->to_shard, mark->move);
    struct watch_part *part = &place->parts[number];
    if (part->move < mark->move)
        part->move = mark->move;
    if (mark->emptied)
        part->emptied = mark->move;
    return rc;
}

static bool is_valid_mark(const struct event *mark)
{
    return mark->move > 1 && mark->from_shard && mark->from_shard <= SHARD_NUMBER_MAX && mark->to_shard &&
           mark->to_shard <= SHARD_NUMBER_MAX;
}

static bool last_row(const struct kv_reply *reply, struct event *ret_last)
{
    size_t at = reply->count;
    while (at > 0 && !reply->fields[--at].begins)
        continue;
    return events_next(reply, &at, ret_last) && !ret_last->what.data && !ret_last->move;
}

int watch_place_take(struct watch_place *place, size_t number, const struct kv_reply *reply, size_t *at,
                     bool tells_root, struct buf *rows)
{
    struct event row, last;
    if (!last_row(reply, &last))
        return -EPROTO;
    if (place->parts[number].stage == PLACE_GUESSED)
        settle_guess(place, number);
    for (size_t next = *at; events_next(reply, &next, &row); *at = next) {
        int rc = 0;
        if (row.move)
            rc = is_valid_mark(&row) ? pass_mark(place, number, &row) : -EPROTO;
        else if (row.what.data && (row.key.len || tells_root))
            rc = buf_append(rows, &reply->fields[*at], (next - *at) * sizeof *reply->fields);
        if (rc != 0)
            return rc;
        struct watch_part *part = &place->parts[number];
        part->stage = PLACE_KNOWN;
        part->has_history = true;
        part->history = last.history;
        part->index = row.index;
    }
    return 0;
}

/* --- cursors ---------------------------------------------------------------------------------------------------- */

int watch_place_encode(const struct watch_place *place, struct buf *out)
{
    CHECK(watch_place_is_settled(place));
    int rc = buf_printf(out, "%" PRIx64 ".%" PRIx64, place->cluster, place->began);
    for (size_t i = 0; rc == 0 && i < place->count; i++) {
        const struct watch_part *part = &place->parts[i];
        rc = buf_printf(out, "-%" PRIx32 ".%" PRIx64 ".%" PRIx64 ".%" PRIx64, part->shard, part->move, part->named,
                        part->emptied);
        if (rc == 0 && part->stage == PLACE_KNOWN)
            rc = buf_printf(out, ".%" PRIx64 ".%" PRIx64, part->history, part->index);
    }
    return rc;
}

enum { HEAD_NUMBERS = 2, UNREAD_NUMBERS = 4, KNOWN_NUMBERS = 6 };

/* Reads numbers that dots separate, up to a dash or the end. Returns how many; 0: the text is not valid. */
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

static int decode_part(struct watch_place *place, struct bytes cursor, size_t *at)
{
    uint64_t numbers[KNOWN_NUMBERS] = {0};
    size_t count = read_numbers(cursor, at, numbers);
    if ((count != UNREAD_NUMBERS && count != KNOWN_NUMBERS) || !numbers[0] || numbers[0] > SHARD_NUMBER_MAX ||
        part_of(place, (uint32_t)numbers[0]) || place->count == PLACE_PARTS_MAX)
        return -EINVAL;
    return part_add(place, (struct watch_part){.shard = (uint32_t)numbers[0],
                                               .stage = count == KNOWN_NUMBERS ? PLACE_KNOWN : PLACE_UNREAD,
                                               .has_history = count == KNOWN_NUMBERS,
                                               .move = numbers[1],
                                               .named = numbers[2],
                                               .emptied = numbers[3],
                                               .history = numbers[4],
                                               .index = numbers[5]});
}

int watch_place_decode(struct watch_place *place, struct bytes cursor)
{
    uint64_t head[KNOWN_NUMBERS];
    size_t at = 0;
    watch_place_close(place);
    if (read_numbers(cursor, &at, head) != HEAD_NUMBERS || at == cursor.len)
        return -EINVAL;
    *place = (struct watch_place){.cluster = head[0], .began = head[1]};
    int rc = 0;
    while (rc == 0 && at++ < cursor.len)
        rc = decode_part(place, cursor, &at);
    return rc;
}
