/* What the files that make up a sentinel share (sentinel.h). */
#ifndef KV_SENTINEL_SENTINEL_INTERNAL_H
#define KV_SENTINEL_SENTINEL_INTERNAL_H

#include "kvcore/auth/door.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/net/listeners.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/slot_map.h"
#include "sentinel/core/event_log.h"
#include "sentinel/core/health_check.h"
#include "sentinel/sentinel.h"

/* One shard's monitor, and what wakes it. */
struct watching {
    struct sentinel *sentinel;
    struct monitor_settings settings;
    struct monitor monitor;
    uv_timer_t timer;
    bool is_retired; /* its shard has left the slot map: it does nothing, and is not shown */
    bool is_in_map;  /* discovery.c's mark */
};

/* What the sentinel knows of its cluster. */
struct charting {
    struct slot_map *map; /* NULL: there is no cluster */
    uint64_t version;     /* of the register */
    uv_timer_t timer;
    bool calls, has_read; /* a call has no answer yet; the last one has succeeded */
    bool is_stale;        /* the register may have changed since the last call began */
    int64_t relisted_ms;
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
    struct visitor visitor;
    LIST_HEAD(, pending) pendings;
    LIST_ENTRY(caller) list;
};

struct sentinel {
    uv_loop_t *loop;
    const struct settings *settings;
    uint64_t id; /* of this run */
    struct registers *registers;
    struct login login; /* at nodes and other sentinels */
    struct peers peers;
    struct door *door;
    struct listeners listeners;
    struct buf addresses;
    struct conn_group hub;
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
    struct watching **watchings; /* those of the settings come first */
    struct charting charting;
};

static inline int64_t sentinel_wall_ms(void) { return clock_real_ns(clock_system()) / 1000000; }

/* --- sentinel.c --- */

/* Notes an event in the chronicle and in the log. `name`: of the shard; "": it is about the sentinels. */
void sentinel_note(struct sentinel *sentinel, const char *name, const char *event, const char *text);
/* NULL: no shard of this name is watched. */
struct watching *sentinel_find(struct sentinel *sentinel, struct bytes name);

/* --- monitor_io.c --- */

/* Begins to watch a shard; the settings are copied. -ENOMEM. */
int watching_add(struct sentinel *sentinel, const struct monitor_settings *settings);
/* Goes on with these settings, of the same name; a retired monitor begins anew. */
void watching_renew(struct watching *watching, const struct monitor_settings *settings);
void watching_retire(struct watching *watching);
/* The monitor has got a report. */
void watching_wake(struct watching *watching);

/* --- discovery.c --- */

/* -ENOMEM. */
int charting_start(struct sentinel *sentinel);
/* The slot map or the list of sentinels may have changed. */
void charting_wake(struct sentinel *sentinel);
/* The address of a node that serves clients of the cluster; "": none is known. Only with a map. */
const char *charting_entrance(const struct sentinel *sentinel);

/* --- sentinel_peers.c --- */

void fellows_start(struct sentinel *sentinel);
/* Calls the roll at once if the registers list other sentinels than at the last call. */
void fellows_follow_list(struct sentinel *sentinel);
/* Asks the others whether they miss this shard's primary. */
void fellows_poll(struct watching *watching);
void fellows_answer(struct sentinel *sentinel, const struct inquiry *inquiry, struct opinion *ret_opinion);

/* --- requests.c --- */

void requests_on_message(struct conn *conn, const struct message *message);

/* --- status.c --- */

/* Adds the rows that answer `shards`, `nodes`, `sentinels`, `events` or `advice`. `only`: the shard that the request
 * names; NULL: it names none. */
void sight_add_rows(struct sentinel *sentinel, const struct kv_request *request, const struct watching *only,
                    struct kv_fields *fields);

#endif
