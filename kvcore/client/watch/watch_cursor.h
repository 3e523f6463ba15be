/* Where a watcher of several shards stands, and which of their events it may be told next. Pure.
 *
 * Each shard has a history of its own, so a place has a part for each. A move of slots leaves a MARK with the move's
 * number in the histories of its source and its target:
 *
 *   source   ... set a ── mark 7 ...
 *                             \            the watcher passes the target's mark only after the source's
 *   target            ...   mark 7 ── set a ...
 *
 * So the events of a key are told in order, however often its slot has moved since, and a shard that is down holds up
 * only those events that follow its own. No two shards wait for each other: each takes part in one move at a time, so
 * the numbers of its marks rise.
 *
 * Marks also say which shards matter. A place begins with those that have slots. It takes in each shard that a mark
 * names, and lets one rest that has given away its last slot. Rejected: to compare slot maps. Two versions do not tell
 * where a slot was in between, and the older one would have to be in the cursor.
 *
 * A CURSOR is a place as text, with hexadecimal numbers: CLUSTER.BEGAN, then for each part
 * -SHARD.MOVE.NAMED.EMPTIED, followed by .HISTORY.INDEX if the shard has answered.
 */
#ifndef KV_CLIENT_WATCH_WATCH_CURSOR_H
#define KV_CLIENT_WATCH_WATCH_CURSOR_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"
#include "kvcore/topology/slot_map.h"

enum { PLACE_PARTS_MAX = 2 * SHARDS_MAX }; /* removed shards keep their parts */

enum place_stage {
    PLACE_UNREAD,   /* the shard is read from its first mark after the map `began` */
    PLACE_STARTING, /* the shard has a watched key, and is asked for its present index */
    PLACE_GUESSED,  /* `history` and `index` belong to this shard, or to another one at this stage */
    PLACE_KNOWN,
};

struct watch_part {
    uint32_t shard;
    enum place_stage stage;
    bool has_history;
    uint64_t history, index;
    uint64_t move;    /* the shard's marks up to this number are passed */
    uint64_t named;   /* the highest number of a mark that has named the shard */
    uint64_t emptied; /* the last passed mark that left the shard without slots; 0: none */
};

/* Zeroed: without parts. Parts keep their positions, and new ones are appended. */
struct watch_place {
    uint64_t cluster; /* 0: independent nodes */
    /* The version of the map at which the watcher began; 0: it began at a single shard. Of independent nodes: a hash of
     * their slots. */
    uint64_t began;
    size_t count;
    struct watch_part *parts;
};

/* Each of these three replaces the place. -ENOMEM. */

/* The present, for a watcher of the request's keys. */
int watch_place_begin(struct watch_place *place, const struct slot_map *map, const struct kv_request *request);
/* The place behind the request's `since`, which stems from a time when one shard had all the watched keys. -ERANGE: the
 * request does not say which shard that was. */
int watch_place_guess(struct watch_place *place, const struct slot_map *map, const struct kv_request *request);
/* -EINVAL: that is no cursor. */
int watch_place_decode(struct watch_place *place, struct bytes cursor);

/* Appends the cursor of a settled place. -ENOMEM. */
int watch_place_encode(const struct watch_place *place, struct buf *out);
void watch_place_close(struct watch_place *place);

/* Is the place one in the store that has this map? */
bool watch_place_fits(const struct watch_place *place, const struct slot_map *map);
/* Is no part STARTING or GUESSED any more? */
bool watch_place_is_settled(const struct watch_place *place);
/* The only part that is asked, if it has passed all marks that have named it: its history and index then say all that
 * the cursor does. NULL: there is no such part. */
const struct watch_part *watch_place_sole_part(const struct watch_place *place);

/* Sets the options of the request for this part's shard. False: the shard is not to be asked now. */
bool watch_place_ask(const struct watch_place *place, size_t part, struct kv_request *request);

/* The shard has answered -ERANGE. True: that was a wrong guess, and others are left. */
bool watch_place_rule_out(struct watch_place *place, size_t part);

/* Passes the rows of the shard's answer from *at on (0 at first), and advances *at. Appends the fields of the events
 * to `rows`; they borrow from the reply. `tells_root`: events of the root itself are among them. 0: the answer is used
 * up; 1: the rest has to wait for another shard; -EPROTO; -ERANGE: too many shards; -ENOMEM. After an error the place
 * is of no use. */
int watch_place_take(struct watch_place *place, size_t part, const struct kv_reply *reply, size_t *at, bool tells_root,
                     struct buf *rows);

#endif
