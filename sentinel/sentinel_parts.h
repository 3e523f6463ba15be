/* What the files that make up a sentinel share (sentinel.h). */
#ifndef KV_SENTINEL_SENTINEL_PARTS_H
#define KV_SENTINEL_SENTINEL_PARTS_H

#include "kvcore/base/clock.h"
#include "kvcore/client/peers.h"
#include "kvcore/rpc/listeners.h"
#include "sentinel/advice.h"
#include "sentinel/chronicle.h"
#include "sentinel/sentinel.h"

/* One shard's monitor, and what wakes it. */
struct watching {
    struct sentinel *sentinel;
    struct monitor monitor;
    uv_timer_t timer;
};

/* A request that waits for the registers. */
struct pending {
    struct caller *caller; /* NULL: its connection is gone */
    uint32_t id;
    LIST_ENTRY(pending) list;
};

/* A connection that somebody has made to this sentinel. */
struct caller {
    struct conn conn;
    struct sentinel *sentinel;
    bool authenticated;
    LIST_HEAD(, pending) pendings;
    LIST_ENTRY(caller) list;
};

struct sentinel {
    uv_loop_t *loop;
    const struct settings *settings;
    uint64_t id; /* of this run */
    struct registers *registers;
    struct peers peers;
    struct listeners listeners;
    struct buf addresses;
    struct conn_hub hub;
    LIST_HEAD(, caller) callers;
    uint32_t caller_count;
    struct fellowship fellowship;
    uv_timer_t roll_call;
    char trouble[ERROR_TEXT_BYTES]; /* of the registers, as was last told */
    struct chronicle chronicle;
    struct buf rows, text; /* for answers */
    bool closing;
    unsigned open; /* parts that the loop still uses, beside the listeners */
    uint32_t watching_count;
    struct watching watchings[];
};

static inline int64_t sentinel_now_ms(void) { return clock_mono_ms(clock_system()); }
static inline int64_t sentinel_wall_ms(void) { return clock_real_ns(clock_system()) / 1000000; }

/* --- sentinel.c --- */

/* Notes an event in the chronicle and in the log. `name`: of the shard; "": it is about the sentinels. */
void sentinel_note(struct sentinel *sentinel, const char *name, const char *event, const char *text);
/* NULL: no shard of this name is watched. */
struct watching *sentinel_find(struct sentinel *sentinel, struct bytes name);

/* --- watching.c --- */

/* -ENOMEM; the timer has to be closed all the same. */
int watching_start(struct watching *watching, struct sentinel *sentinel, const struct monitor_settings *settings);
/* The monitor has got a report. */
void watching_wake(struct watching *watching);

/* --- fellows.c --- */

void fellows_start(struct sentinel *sentinel);
/* Calls the roll at once if the registers list other sentinels than at the last call. */
void fellows_follow_list(struct sentinel *sentinel);
/* Asks the others whether they miss this shard's primary. */
void fellows_poll(struct watching *watching);
void fellows_answer(struct sentinel *sentinel, const struct inquiry *inquiry, struct opinion *ret_opinion);

/* --- requests.c --- */

void requests_on_message(struct conn *conn, const struct message *message);

/* --- sight.c --- */

/* Adds the rows that answer `shards`, `nodes`, `sentinels`, `events` or `advice`. `only`: the shard that the request
 * names; NULL: it names none. */
void sight_add_rows(struct sentinel *sentinel, const struct kv_request *request, const struct watching *only,
                    struct kv_fields *fields);

#endif
