#include "kvcore/coherence/lease_scope.h"

#include "kvcore/coherence/invalidations.h"

#include <stdlib.h>

enum { CODE_GROWS = 0, CODE_REPLACED = 1, CODE_EVERYTHING = 2 };

void cover_close(struct cover *cover)
{
    free(cover->areas);
    *cover = (struct cover){0};
}

/* The place of the first area that is not less than this one. */
static uint32_t place_of(const struct cover *cover, uint64_t area)
{
    uint32_t low = 0, high = cover->count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (cover->areas[middle] < area)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool has_area(const struct cover *cover, uint64_t area)
{
    uint32_t at = place_of(cover, area);
    return at < cover->count && cover->areas[at] == area;
}

void cover_add(struct cover *cover, uint64_t area)
{
    if (!cover->bounded || has_area(cover, area))
        return;
    uint32_t at = place_of(cover, area);
    uint64_t *areas = cover->count < COVER_AREAS_MAX ? realloc(cover->areas, (cover->count + 1) * sizeof *areas) : NULL;
    if (!areas) {
        cover_close(cover);
        return;
    }
    memmove(areas + at + 1, areas + at, (cover->count - at) * sizeof *areas);
    areas[at] = area;
    cover->areas = areas;
    cover->count++;
}

void cover_add_all(struct cover *cover, const struct cover *more)
{
    if (!more->bounded)
        cover_close(cover);
    for (uint32_t i = 0; i < more->count; i++)
        cover_add(cover, more->areas[i]);
}

bool cover_has(const struct cover *cover, uint64_t id)
{
    return !cover->bounded || has_area(cover, cover_slot_area(id)) || has_area(cover, id);
}

bool cover_equal(const struct cover *a, const struct cover *b)
{
    return a->bounded == b->bounded && a->count == b->count &&
           (a->count == 0 || memcmp(a->areas, b->areas, a->count * sizeof *a->areas) == 0);
}

/* --- in the log --- */

char *cover_encode(char *at, const struct cover *areas, bool replaces)
{
    at = put_varint(at, !areas->bounded ? CODE_EVERYTHING : replaces ? CODE_REPLACED : CODE_GROWS);
    at = put_varint(at, areas->count);
    for (uint32_t i = 0; i < areas->count; i++)
        at = put_varint(put_varint(at, id_slot(areas->areas[i])), id_sequence(areas->areas[i]));
    return at;
}

void cover_decode(struct cover *cover, struct decode *decode)
{
    uint64_t code = decode_varint_to(decode, CODE_EVERYTHING);
    uint64_t count = decode_varint_to(decode, COVER_AREAS_MAX);
    if (code != CODE_GROWS)
        cover_close(cover);
    if (code == CODE_REPLACED)
        *cover = COVER_NOTHING;
    for (; count > 0 && !decode->bad; count--) {
        unsigned slot = (unsigned)decode_varint_to(decode, SLOTS - 1);
        cover_add(cover, id_make(slot, decode_varint_to(decode, ID_SEQUENCE_MAX)));
    }
    if (decode->bad)
        cover_close(cover);
}

/* --- footprints --- */

/* False: there is no room for the area. */
static bool put(struct footprint *footprint, uint64_t area)
{
    for (unsigned i = 0; i < footprint->count; i++)
        if (footprint->areas[i] == area || footprint->areas[i] == cover_slot_area(area))
            return true;
    if (footprint->count == FOOTPRINT_AREAS)
        return false;
    footprint->areas[footprint->count++] = area;
    return true;
}

void footprint_add(struct footprint *footprint, uint64_t id)
{
    if (!footprint->bounded || put(footprint, id))
        return;
    struct footprint slots = FOOTPRINT_NOTHING;
    for (unsigned i = 0; i < footprint->count; i++)
        (void)put(&slots, cover_slot_area(footprint->areas[i]));
    *footprint = put(&slots, cover_slot_area(id)) ? slots : (struct footprint){0};
}

void footprint_add_effect(struct footprint *footprint, const struct effect *effect)
{
    struct kv_change changes[CHANGES_MAX];
    if (effect->kind == EFFECT_DETACH) /* the nodes below it may have been created anywhere */
        *footprint = (struct footprint){0};
    size_t count = changes_of(effect, changes);
    for (size_t i = 0; i < count; i++)
        footprint_add(footprint, changes[i].id);
}

static bool has_any_of_slot(const struct cover *cover, unsigned slot)
{
    for (uint32_t i = 0; i < cover->count; i++)
        if (id_slot(cover->areas[i]) == slot)
            return true;
    return false;
}

bool cover_meets(const struct cover *cover, const struct footprint *footprint)
{
    if (!cover->bounded || !footprint->bounded)
        return !cover->bounded || cover->count > 0;
    for (unsigned i = 0; i < footprint->count; i++) {
        uint64_t area = footprint->areas[i];
        if (area == cover_slot_area(area) ? has_any_of_slot(cover, id_slot(area)) : cover_has(cover, area))
            return true;
    }
    return false;
}
