/* The recent changes, by key and in order, for watchers to read. Pure.
 *
 *   effect ──history_note──> [ block | block | block ] ──history_find, history_next──> events
 *                              ^ floor: events up to this index are gone
 *
 * An event is copied behind the last one in a block of HISTORY_BLOCK_BYTES. When the history has reached its bound, the
 * oldest block is reused as the newest. So a change costs one copy of its key and no allocation. While nobody reads,
 * only an eighth of the bound is used. That much stays in the processor's cache, and is enough for a reader who asks
 * what has happened since a moment ago.
 *
 * KEYS are those at the time of the change. Nothing is looked up later, when a rename may have moved everything. A node
 * without a key has no events: a file without a name, or one so deep that its key would be too long. A file with
 * several names has an event for each, up to HISTORY_NAMES_MAX.
 *
 * A MARK stands where a shard of a cluster has gained or lost slots. By these a watcher of all shards puts their events
 * in order (kvcore/client/watch/watch_place.h).
 *
 * All events of one request share its index, and a reader gets all or none of them: it reads to the end of an index and
 * later continues from there. If a part of an index's events is gone, the floor counts the whole index as gone.
 */
#ifndef KV_STORE_STATE_HISTORY_H
#define KV_STORE_STATE_HISTORY_H

#include "kvcore/base/limits.h"
#include "kvcore/tree/effect.h"
#include "kvcore/tree/tree.h"

#define HISTORY_KIND_LIST(X)                                                                                           \
    X(CREATE, "create")     /* a new key: created or linked */                                                         \
    X(CHANGE, "change")     /* the value has changed */                                                                \
    X(ATTR, "attr")         /* attributes, xattrs or expiry have changed */                                            \
    X(RENAME, "rename")     /* from `key` to `to`, replacing a node there; a directory takes its contents along */     \
    X(EXCHANGE, "exchange") /* `key` and `to` have changed places */                                                   \
    X(REMOVE, "remove")                                                                                                \
    X(EXPIRE, "expire") /* removed because it, or everything in it, has expired */                                     \
    X(EVICT, "evict")   /* removed because the store was full */                                                       \
    X(MARK, "mark")     /* has no key: see history_mark_of */

enum history_kind {
#define X(symbol, name) HISTORY_##symbol,
    HISTORY_KIND_LIST(X)
#undef X
};

struct history_event {
    uint64_t index;
    int64_t time_ns;
    enum history_kind kind;
    bool dir; /* the key is a directory's */
    struct bytes key;
    struct bytes to; /* RENAME, EXCHANGE; else empty */
};

struct history_mark {
    uint64_t move;
    uint64_t map, previous; /* versions of the map by which the shard's slots have changed: now, and the time before */
    uint32_t from, to;
    bool gives;   /* the shard is the source, ... */
    bool emptied; /* ... and has no slots left */
};

struct history_block;

/* Indexes that were lost, or never given: those after `after` and before `index`. */
struct history_gap {
    uint64_t after, index;
};

struct history {
    uint64_t floor;  /* all events after this index are still there */
    uint64_t index;  /* of the last change */
    uint64_t events; /* counts all events so far */
    /* The fields below are private. */
    struct history_gap gaps[HISTORY_GAPS_MAX]; /* the latest first */
    struct history_block **blocks;             /* block number n is blocks[n % max] */
    uint64_t max;                              /* most blocks; 0: no history is kept */
    struct history_block *last;                /* the block that events are added to; NULL: none */
    uint64_t first, end;                       /* numbers of the existing blocks */
    uint64_t wanted; /* until this block number the full bound is used, because somebody reads */
    size_t events_of_index, bytes_of_index;
    uint64_t last_id; /* the node of the last event; last_kind is that event's kind */
    enum history_kind last_kind;
    char to[KEY_BYTES_MAX + 1];
};

/* A reader's position: behind an event. */
struct history_place {
    uint64_t block;
    size_t at;
};

/* Keeps up to about `bytes_max` bytes of events; 0: no history. -ENOMEM. */
int history_init(struct history *history, uint64_t bytes_max);
/* Empties the history, which then begins behind this index. */
void history_begin(struct history *history, uint64_t index);
/* Accepts a zeroed history. */
void history_close(struct history *history);

/* Notes an effect that has just been applied to the tree. If there is no memory for its event, all events up to its
 * index count as gone. */
void history_note(struct history *history, const struct tree *tree, const struct effect *effect);
/* Notes the end of a move, which this effect has brought. */
void history_note_mark(struct history *history, const struct effect *effect, const struct history_mark *mark);
/* Call it when the request with this index has ended. */
void history_end(struct history *history, uint64_t index);

/* The store has lost what it did after the index `after`, and goes on with `index`. A watcher that has come to an index
 * in between was told of changes that are no more. */
void history_skip(struct history *history, uint64_t after, uint64_t index);
/* Does this index lie in such a gap? */
bool history_lost(const struct history *history, uint64_t since);

/* Announces a reader: for a while the history grows up to its bound. history_find does the same. */
void history_want(struct history *history);

/* Finds the place behind all events up to `since`. -ERANGE: events after `since` are gone, or `since` is in the
 * future. */
int history_find(struct history *history, uint64_t since, struct history_place *ret_place);
/* Reads the next event, borrowed until the next change, and moves `place` behind it. 1; 0: there is none; -ERANGE: it
 * is gone. */
int history_next(const struct history *history, struct history_place *place, struct history_event *ret_event);
/* The contents of an event of the kind HISTORY_MARK. */
struct history_mark history_mark_of(const struct history_event *event);
/* The place behind all events. */
struct history_place history_here(const struct history *history);

/* Does the event concern a watcher of this key and everything below it? An event of a directory above the key counts if
 * it moves or removes the key: a rename or an expiry. The empty key stands for everything. */
bool history_concerns(const struct history_event *event, struct bytes prefix);

/* "create", ... */
const char *history_kind_name(enum history_kind kind);

uint64_t history_memory_bytes(const struct history *history);

#endif
