/* The position of a watcher in the event histories of several shards, and the rules for which events it may receive
 * next. No I/O.
 *
 * Each shard has its own history, so a cursor has one part per shard. A slot migration leaves a marker with the
 * migration's number in the histories of both its source and its target:
 *
 *    source   ... set a ── marker 7 ...
 *                                \            the cursor passes the target's marker only after the source's
 *    target            ...   marker 7 ── set a ...
 *
 * The events of a key are therefore delivered in order, however often its slot has migrated, and a shard that is down
 * delays only the events that must follow its own. Two shards never wait for each other: a shard takes part in one
 * migration at a time, so its marker numbers increase.
 *
 * Markers also determine which shards to query. A cursor starts with the shards that own slots, adds each shard that a
 * marker mentions, and stops querying a shard that has given up its last slot. Rejected: comparing slot maps. Two
 * versions do not show where a slot was in between, and the cursor would have to contain the older map.
 *
 * The text form of a cursor uses hexadecimal numbers: CLUSTER.START_VERSION, then for each part
 * -SHARD.PASSED.MENTIONED.EMPTIED, followed by .HISTORY.INDEX if the shard has replied.
 */
#ifndef KV_CLIENT_WATCH_WATCH_CURSOR_H
#define KV_CLIENT_WATCH_WATCH_CURSOR_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"
#include "kvcore/topology/slot_map.h"

enum { CURSOR_PARTS_MAX = 2 * SHARDS_MAX }; /* removed shards keep their parts */

enum cursor_stage {
    CURSOR_UNREAD,   /* the shard is read from its first marker after start_version */
    CURSOR_STARTING, /* the shard owns a watched key, and is being queried for its current index */
    CURSOR_GUESSED,  /* `history` and `index` belong to one of the parts in this stage */
    CURSOR_KNOWN,
};

struct cursor_part {
    uint32_t shard;
    enum cursor_stage stage;
    bool has_history;
    uint64_t history, index;
    uint64_t passed;    /* number of the last marker passed in this shard's history */
    uint64_t mentioned; /* highest number of a marker that mentions this shard */
    uint64_t emptied;   /* last passed marker that left the shard without slots; 0 if none */
};

/* A zeroed cursor has no parts. Parts keep their indexes, and new parts are appended. */
struct watch_cursor {
    uint64_t cluster; /* 0 for independent nodes */
    /* The map version at which the watch started, or 0 if it started at a single shard. For independent nodes: a hash
     * of the slot assignment. */
    uint64_t start_version;
    size_t count;
    struct cursor_part *parts;
};

/* The next three functions replace the cursor's contents, and return -ENOMEM if memory runs out. */

/* Starts at the current position, for the request's keys. */
int watch_cursor_begin(struct watch_cursor *cursor, const struct slot_map *map, const struct kv_request *request);
/* Starts after the request's `since`, an index from a time when one shard had all the watched keys. Returns -ERANGE if
 * the request does not identify that shard. */
int watch_cursor_guess(struct watch_cursor *cursor, const struct slot_map *map, const struct kv_request *request);
/* Parses the text form. Returns -EINVAL if it is invalid. */
int watch_cursor_decode(struct watch_cursor *cursor, struct bytes text);

/* Appends the text form of a resolved cursor. Returns -ENOMEM on failure. */
int watch_cursor_encode(const struct watch_cursor *cursor, struct buf *out);
void watch_cursor_close(struct watch_cursor *cursor);

/* Returns whether the cursor belongs to the store with this map. */
bool watch_cursor_matches_map(const struct watch_cursor *cursor, const struct slot_map *map);
/* Returns whether no part is CURSOR_STARTING or CURSOR_GUESSED. */
bool watch_cursor_is_resolved(const struct watch_cursor *cursor);
/* Returns the only active part, if it has passed all markers that mention it, so that its history and index are
 * equivalent to the cursor. Otherwise returns NULL. */
const struct cursor_part *watch_cursor_sole_part(const struct watch_cursor *cursor);

/* Sets the request's options for this part's shard. Returns false if the shard need not be queried now. */
bool watch_cursor_prepare_request(const struct watch_cursor *cursor, size_t part, struct kv_request *request);

/* Handles -ERANGE from the part's shard. Returns true if the part was a wrong guess and other guesses remain. */
bool watch_cursor_rule_out(struct watch_cursor *cursor, size_t part);

/* Advances the cursor over the rows of a shard's reply, starting at *at (initially 0), and updates *at. Appends the
 * events' fields, which borrow from the reply, to `rows`. Events of the root itself are skipped unless `includes_root`
 * is set.
 *
 * Returns 0 if the reply is consumed, 1 if the rest must wait for another shard, -EPROTO, -ERANGE if there are too many
 * shards, or -ENOMEM. After an error the cursor is unusable.
 */
int watch_cursor_consume(struct watch_cursor *cursor, size_t part, const struct kv_reply *reply, size_t *at,
                         bool includes_root, struct buf *rows);

#endif
