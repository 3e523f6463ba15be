#include "kvcore/store/state/slot_ownership.h"

#include "kvcore/base/error.h"
#include "kvcore/topology/peer_codec.h"

#include <stdlib.h>

enum note { NOTE_MAP = 1, NOTE_STAGE, NOTE_INTENT, NOTE_INTENT_END, NOTE_RECEIPT, NOTE_COUNTERS, NOTE_INCOMING };
enum { FLAG_LINKS = 1, FLAG_NOREPLACE = 2, FLAG_TOUCHED = 4, FLAG_USER = 8 };

static void free_intent(struct intent *intent) { free((void *)(uintptr_t)intent->target.name.data); }

void placement_close(struct placement *placement)
{
    slot_map_free(placement->map);
    for (uint32_t i = 0; i < placement->intent_count; i++)
        free_intent(&placement->intents[i]);
    free(placement->intents);
    free(placement->receipts);
    free(placement->incomings);
    *placement = (struct placement){0};
}

const struct intent *placement_intent(const struct placement *placement, uint64_t number)
{
    for (uint32_t i = 0; i < placement->intent_count; i++)
        if (placement->intents[i].number == number)
            return &placement->intents[i];
    return NULL;
}

const struct intent *placement_intent_for(const struct placement *placement, uint64_t id)
{
    for (uint32_t i = 0; i < placement->intent_count; i++)
        if (placement->intents[i].id == id)
            return &placement->intents[i];
    return NULL;
}

struct incoming *placement_incoming(const struct placement *placement, uint32_t from, uint64_t number)
{
    for (size_t i = 0; i < placement->incoming_count; i++)
        if (placement->incomings[i].from == from && placement->incomings[i].number == number)
            return &placement->incomings[i];
    return NULL;
}

bool placement_is_incoming(const struct placement *placement, uint64_t id)
{
    for (size_t i = 0; i < placement->incoming_count; i++)
        if (placement->incomings[i].id == id)
            return true;
    return false;
}

const struct receipt *placement_receipt(const struct placement *placement, uint32_t from, uint64_t number)
{
    for (size_t i = 0; i < placement->receipt_count; i++) {
        const struct receipt *receipt = &placement->receipts[i];
        if (receipt->from == from && (receipt->is_floor ? number < receipt->number : number == receipt->number))
            return receipt;
    }
    return NULL;
}

/* --- writing notes --- */

int ref_encode(struct buf *out, const struct kv_ref *ref)
{
    int rc = PEER_CODEC_PUT(out, ref->kind, ref->id);
    return rc < 0 ? rc : peer_codec_put_bytes(out, ref->name);
}

struct kv_ref ref_decode(struct decode *decode)
{
    struct kv_ref ref = {.kind = (enum kv_ref_kind)decode_varint_to(decode, KV_REF_NAME)};
    ref.id = decode_varint(decode);
    ref.name = decode_bytes(decode);
    return ref;
}

int placement_note_map(struct buf *out, uint32_t number, uint64_t version, struct bytes map)
{
    int rc = PEER_CODEC_PUT(out, NOTE_MAP, number, version);
    return rc < 0 ? rc : peer_codec_put_bytes(out, map);
}

int placement_note_stage(struct buf *out, enum stage stage, uint64_t lead)
{
    return PEER_CODEC_PUT(out, NOTE_STAGE, stage, lead);
}

int placement_note_intent(struct buf *out, const struct intent *intent)
{
    unsigned flags = (intent->links ? FLAG_LINKS : 0) | (intent->noreplace ? FLAG_NOREPLACE : 0) |
                     (intent->tells_touched ? FLAG_TOUCHED : 0) | (intent->user[0] ? FLAG_USER : 0);
    int rc = PEER_CODEC_PUT(out, NOTE_INTENT, intent->number, intent->floor, intent->id, intent->to, flags,
                            intent->session, intent->message);
    if (rc == 0)
        rc = ref_encode(out, &intent->target);
    return rc == 0 && intent->user[0] ? peer_codec_put_bytes(out, bytes_of(intent->user)) : rc;
}

int placement_note_intent_end(struct buf *out, uint64_t number) { return PEER_CODEC_PUT(out, NOTE_INTENT_END, number); }

int placement_note_incoming(struct buf *out, const struct incoming *incoming)
{
    return PEER_CODEC_PUT(out, NOTE_INCOMING, incoming->from, incoming->number, incoming->id);
}

int placement_note_receipt(struct buf *out, const struct receipt *receipt, uint64_t floor, uint64_t lead)
{
    int rc = PEER_CODEC_PUT(out, NOTE_RECEIPT, receipt->from, receipt->number, floor, lead);
    return rc < 0 ? rc : peer_codec_put_bytes(out, bytes_of(receipt->error ? error_name(receipt->error) : ""));
}

/* --- applying notes --- */

static void derive(struct placement *placement)
{
    const struct map_migration *move = placement->move;
    bool waits = move && (placement->stage == STAGE_FROZEN || placement->stage == STAGE_ARRIVED);
    placement->waiting = waits ? move->slots : (struct slot_set){0};
    for (size_t i = 0; i < sizeof placement->open.words / sizeof placement->open.words[0]; i++)
        placement->open.words[i] = placement->owned.words[i] & ~placement->waiting.words[i];
    placement->has_all = slot_set_count(&placement->open) == SLOTS && placement->map->shard_count == 1;
}

static void raise_lead(struct placement *placement, uint64_t lead)
{
    placement->lead = lead > placement->lead ? lead : placement->lead;
}

static void leave(struct placement *placement)
{
    uint64_t lead = placement->lead, changes = placement->changes;
    placement_close(placement);
    placement->lead = lead;
    placement->changes = changes;
}

static int apply_map(struct placement *placement, struct decode *decode)
{
    uint32_t number = (uint32_t)decode_varint_to(decode, SHARD_NUMBER_MAX);
    uint64_t version = decode_varint(decode);
    struct bytes bytes = decode_bytes(decode);
    struct slot_map *map;
    struct slot_set owned;
    if (decode->bad)
        return -EBADMSG;
    if (bytes.len == 0) {
        leave(placement);
        return 0;
    }
    int rc = slot_map_decode(bytes, &map);
    if (rc < 0)
        return rc == -ENOMEM ? rc : -EBADMSG;
    const struct map_migration *move = slot_map_migration_of(map, number);
    slot_map_slots_of(map, number, &owned);
    if (number != placement->number) {
        placement->born = version;
        placement->since = 0;
    }
    if (memcmp(&owned, &placement->owned, sizeof owned) != 0)
        placement->since = map->version;
    if (!move || !placement->move || move->number != placement->move->number)
        placement->stage = STAGE_NONE;
    slot_map_free(placement->map);
    placement->map = map;
    placement->number = number;
    placement->move = move;
    placement->owned = owned;
    derive(placement);
    return 0;
}

static int apply_stage(struct placement *placement, struct decode *decode)
{
    enum stage stage = (enum stage)decode_varint_to(decode, STAGE_ARRIVED);
    uint64_t lead = decode_varint(decode);
    if (decode->bad || (stage != STAGE_NONE && !placement->move))
        return -EBADMSG;
    placement->stage = stage;
    raise_lead(placement, lead);
    derive(placement);
    return 0;
}

static int apply_intent(struct placement *placement, struct decode *decode)
{
    struct intent intent = {.number = decode_varint(decode)};
    intent.floor = decode_varint(decode);
    intent.id = decode_varint(decode);
    intent.to = (uint32_t)decode_varint_to(decode, SHARD_NUMBER_MAX);
    uint64_t flags = decode_varint(decode);
    intent.links = flags & FLAG_LINKS;
    intent.noreplace = flags & FLAG_NOREPLACE;
    intent.tells_touched = flags & FLAG_TOUCHED;
    intent.session = decode_varint(decode);
    intent.message = decode_varint(decode);
    intent.target = ref_decode(decode);
    if (flags & FLAG_USER)
        peer_codec_get_text(decode, intent.user, sizeof intent.user);
    if (decode->bad || !placement->map || placement->intent_count == TRANSFERS_MAX)
        return -EBADMSG;
    if (!placement->intents && !(placement->intents = calloc(TRANSFERS_MAX, sizeof intent)))
        return -ENOMEM;
    char *name = malloc(intent.target.name.len + 1);
    if (!name)
        return -ENOMEM;
    memcpy(name, intent.target.name.data, intent.target.name.len);
    intent.target.name.data = name;
    placement->intents[placement->intent_count++] = intent;
    return 0;
}

static int apply_intent_end(struct placement *placement, struct decode *decode)
{
    const struct intent *found = placement_intent(placement, decode_varint(decode));
    if (!found)
        return -EBADMSG;
    struct intent *intent = &placement->intents[found - placement->intents];
    free_intent(intent);
    *intent = placement->intents[--placement->intent_count];
    return 0;
}

static int apply_incoming(struct placement *placement, struct decode *decode)
{
    struct incoming incoming = {.from = (uint32_t)decode_varint_to(decode, SHARD_NUMBER_MAX)};
    incoming.number = decode_varint(decode);
    incoming.id = decode_varint(decode);
    if (decode->bad)
        return -EBADMSG;
    struct incoming *all = realloc(placement->incomings, (placement->incoming_count + 1) * sizeof *all);
    if (!all)
        return -ENOMEM;
    placement->incomings = all;
    all[placement->incoming_count++] = incoming;
    return 0;
}

/* A receipt with the number 0 only sets the floor. */
static int apply_receipt(struct placement *placement, struct decode *decode)
{
    struct receipt receipt = {.from = (uint32_t)decode_varint_to(decode, SHARD_NUMBER_MAX)};
    receipt.number = decode_varint(decode);
    struct receipt floor = {receipt.from, decode_varint(decode), KV_BUSY, true};
    uint64_t lead = decode_varint(decode);
    struct bytes error = decode_bytes(decode);
    if (decode->bad)
        return -EBADMSG;
    receipt.error = error.len ? error_from_name(error.data, error.len) : 0;
    struct receipt *receipts = realloc(placement->receipts, (placement->receipt_count + 2) * sizeof *receipts);
    if (!receipts)
        return -ENOMEM;
    placement->receipts = receipts;
    bool is_new = receipt.number && !placement_receipt(placement, receipt.from, receipt.number);
    size_t kept = 0;
    for (size_t i = 0; i < placement->receipt_count; i++) {
        if (receipts[i].from == floor.from && receipts[i].is_floor)
            floor.number = receipts[i].number > floor.number ? receipts[i].number : floor.number;
        else if (receipts[i].from != floor.from || receipts[i].number >= floor.number)
            receipts[kept++] = receipts[i];
    }
    if (is_new)
        receipts[kept++] = receipt;
    receipts[kept++] = floor;
    placement->receipt_count = kept;
    struct incoming *incoming = placement_incoming(placement, receipt.from, receipt.number);
    if (incoming)
        *incoming = placement->incomings[--placement->incoming_count];
    placement->arrivals += is_new && !receipt.error;
    raise_lead(placement, lead);
    return 0;
}

static int apply_counters(struct placement *placement, struct decode *decode)
{
    uint64_t since = decode_varint(decode), arrivals = decode_varint(decode);
    if (decode->bad)
        return -EBADMSG;
    placement->since = since;
    placement->arrivals = arrivals;
    return 0;
}

static int apply_next(struct placement *placement, struct decode *decode)
{
    switch (decode_varint(decode)) {
    case NOTE_MAP:
        return apply_map(placement, decode);
    case NOTE_STAGE:
        return apply_stage(placement, decode);
    case NOTE_INTENT:
        return apply_intent(placement, decode);
    case NOTE_INTENT_END:
        return apply_intent_end(placement, decode);
    case NOTE_RECEIPT:
        return apply_receipt(placement, decode);
    case NOTE_INCOMING:
        return apply_incoming(placement, decode);
    case NOTE_COUNTERS:
        return apply_counters(placement, decode);
    default:
        return -EBADMSG;
    }
}

int placement_apply(struct placement *placement, struct bytes note)
{
    struct decode decode = {note.data, note.data + note.len, false};
    placement->changes++;
    return apply_next(placement, &decode);
}

/* --- in a snapshot: as a session with the number 0, whose event is the notes that rebuild the placement --- */

static int note_all(const struct placement *placement, struct buf *out)
{
    struct buf map = {0};
    int rc = placement->map ? slot_map_encode(&map, placement->map) : 0;
    if (rc == 0)
        rc = placement_note_map(out, placement->number, placement->born, buf_bytes(&map));
    buf_close(&map);
    if (rc == 0)
        rc = placement_note_stage(out, placement->stage, placement->lead);
    for (uint32_t i = 0; rc == 0 && i < placement->intent_count; i++)
        rc = placement_note_intent(out, &placement->intents[i]);
    for (size_t i = 0; rc == 0 && i < placement->receipt_count; i++) {
        const struct receipt *receipt = &placement->receipts[i], none = {.from = receipt->from};
        rc = placement_note_receipt(out, receipt->is_floor ? &none : receipt, receipt->is_floor ? receipt->number : 0,
                                    0);
    }
    for (size_t i = 0; rc == 0 && i < placement->incoming_count; i++)
        rc = placement_note_incoming(out, &placement->incomings[i]);
    return rc < 0 ? rc : PEER_CODEC_PUT(out, NOTE_COUNTERS, placement->since, placement->arrivals);
}

int placement_to_notes(const struct placement *placement, struct buf *out)
{
    struct buf notes = {0};
    if (!placement->map && !placement->lead)
        return 0;
    int rc = note_all(placement, &notes);
    if (rc == 0)
        rc = PEER_CODEC_PUT(out, 0);
    if (rc == 0)
        rc = peer_codec_put_bytes(out, buf_bytes(&notes));
    buf_close(&notes);
    return rc < 0 ? rc : PEER_CODEC_PUT(out, 0);
}

int placement_from_notes(struct placement *placement, struct bytes *notes)
{
    struct decode outer = {notes->data, notes->data + notes->len, false};
    if (notes->len == 0 || decode_varint(&outer) != 0)
        return 0;
    struct bytes own = decode_bytes(&outer);
    if (decode_varint(&outer) != 0 || outer.bad)
        return -EBADMSG;
    *notes = bytes_make(outer.at, (size_t)(outer.end - outer.at));
    struct decode decode = {own.data, own.data + own.len, false};
    int rc = 0;
    while (rc == 0 && decode.at < decode.end)
        rc = apply_next(placement, &decode);
    return rc;
}
