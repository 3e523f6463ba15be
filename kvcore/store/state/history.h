/* A bounded, ordered log of recent key events, which the operation `watch` reads. Does no I/O.
 *
 *   effect ──history_record──> [ block | block | block ] ──history_find, history_next──> events
 *                                ^ floor: events up to this index have been discarded
 *
 * Events are appended to blocks of HISTORY_BLOCK_BYTES. At the size limit the oldest block is reused, so a write costs
 * one copy of its key and no allocation. Without readers only an eighth of the limit is used. That much stays in the
 * CPU cache, and is enough for a reader that asks for the last few moments.
 *
 * An event stores the key at the time of the write, because a later rename may change it. An inode without a key
 * (unlinked, or so deep that its key would be too long) produces no events. A file with hard links produces one event
 * for each name, up to HISTORY_NAMES_MAX.
 *
 * A migration marker records that the shard has gained or lost slots. A client that watches all shards uses the markers
 * to order their events (kvcore/client/watch/watch_cursor.h).
 *
 * All events of one request have the same index, and a reader gets all or none of them: it reads to the end of an index
 * and later continues from there. If some events of an index are discarded, the whole index counts as discarded.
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
    X(RENAME, "rename")     /* from `key` to `to`, replacing any inode there; includes a directory's contents */       \
    X(EXCHANGE, "exchange") /* `key` and `to` were swapped */                                                          \
    X(REMOVE, "remove")                                                                                                \
    X(EXPIRE, "expire") /* removed because it, or all of its contents, expired */                                      \
    X(EVICT, "evict")   /* removed because the store was full */                                                       \
    X(CLOSE, "close")   /* the last writer on a mount has closed the file */                                           \
    X(MARKER, "mark")   /* migration marker, without a key: see history_marker_of */

enum history_kind {
#define X(symbol, name) HISTORY_##symbol,
    HISTORY_KIND_LIST(X)
#undef X
};

/* Both shards record the rename of a directory between them, and watches.c reports it from only one. */
enum history_side { HISTORY_LOCAL, HISTORY_SOURCE, HISTORY_TARGET };

struct history_event {
    uint64_t index;
    int64_t time_ns;
    enum history_kind kind;
    bool dir; /* the key names a directory */
    struct bytes key;
    struct bytes to; /* empty except for RENAME and EXCHANGE */
    enum history_side side;
    uint64_t id, parent, to_parent; /* the inode, and the directories of `key` and `to`; each is 0 if unknown */
    uint32_t mode;                  /* the inode's st_mode, or 0 if it was freed */
    bool closed;                    /* CREATE, CHANGE: the file is complete, so no CLOSE follows */
    bool moved;                     /* CREATE: the key is the target of a rename whose source is not reported */
};

struct history_marker {
    uint64_t migration;
    uint64_t map, previous; /* slot map versions of this change to the shard's slots, and of the previous change */
    uint32_t from, to;
    bool is_source; /* this shard is the source of the migration */
    bool emptied;   /* this shard has no slots left */
};

struct history_block;

/* A range of indexes that were lost or never assigned. Both bounds are exclusive. */
struct history_gap {
    uint64_t after, index;
};

struct history {
    uint64_t floor;  /* all events after this index are available */
    uint64_t index;  /* index of the last write */
    uint64_t events; /* number of events recorded so far */
    /* The fields below are private. */
    struct history_gap gaps[HISTORY_GAPS_MAX]; /* newest first */
    struct history_block **blocks;             /* block number n is blocks[n % max] */
    uint64_t max;                              /* maximum number of blocks; 0 if the history is disabled */
    struct history_block *last;                /* the block being appended to, or NULL */
    uint64_t first, end;                       /* range of existing block numbers */
    uint64_t full_size_until; /* block number up to which the full size limit applies, because there are readers */
    size_t events_of_index, bytes_of_index;
    uint64_t last_id; /* inode of the last event; last_kind is that event's kind */
    enum history_kind last_kind;
    char to[KEY_BYTES_MAX + 1];
    char other_key[KEY_BYTES_MAX]; /* see history_set_other_key */
    size_t other_key_len;
};

/* A reader's position, between two events. */
struct history_cursor {
    uint64_t block;
    size_t at;
};

/* Keeps up to about `bytes_max` bytes of events; 0 disables the history. Returns -ENOMEM on failure. */
int history_init(struct history *history, uint64_t bytes_max);
/* Starts a history that has no events yet after this index. */
void history_begin(struct history *history, uint64_t index);
/* Accepts a zeroed history. */
void history_close(struct history *history);

/* Records the events of an effect that was just applied to the tree. If memory runs out, all events up to the effect's
 * index count as discarded. */
void history_record(struct history *history, const struct tree *tree, const struct effect *effect);
/* Until the request ends or the key is set again, records the removal of a directory as its rename to `key` on another
 * shard, and the rename of a directory as its arrival from there. An empty key ends that. */
void history_set_other_key(struct history *history, struct bytes key);
/* Records a marker for the migration that this effect completes. */
void history_record_marker(struct history *history, const struct effect *effect, const struct history_marker *marker);
/* Call this when the request with this index has ended. If the request has more events than fit in one reply, they all
 * count as discarded. */
void history_end(struct history *history, uint64_t index);

/* Records that the store has lost its writes after the index `after`, and continues with `index`. A watcher at an index
 * in between has seen writes that no longer exist. */
void history_skip(struct history *history, uint64_t after, uint64_t index);
/* Returns whether the index is in a gap recorded by history_skip. */
bool history_is_in_gap(const struct history *history, uint64_t since);

/* Lets the history grow to its full size limit for a while. history_find implies this. */
void history_expect_reader(struct history *history);

/* Finds the position after all events up to `since`. Returns -ERANGE if events after `since` were discarded, or if
 * `since` is in a gap or in the future. */
int history_find(struct history *history, uint64_t since, struct history_cursor *ret_cursor);
/* Reads the next event, which is valid until the next write, and advances the cursor. Returns 1, 0 at the end of the
 * history, or -ERANGE if the event was discarded. */
int history_next(const struct history *history, struct history_cursor *cursor, struct history_event *ret_event);
/* Returns the contents of a HISTORY_MARKER event. */
struct history_marker history_marker_of(const struct history_event *event);
/* Returns the position after the last event. */
struct history_cursor history_tail(const struct history *history);

/* Returns whether the event affects the key `prefix` or anything below it. That includes the rename or expiry of an
 * ancestor directory. The empty prefix matches every event. */
bool history_event_matches(const struct history_event *event, struct bytes prefix);

/* Returns the name used in the protocol, such as "create". */
const char *history_kind_name(enum history_kind kind);

uint64_t history_memory_bytes(const struct history *history);

#endif
