/* The replicas that are connected to this node, and what each is sent: the log behind its last record, from the
 * segments on disk, or first a whole copy of the store.
 *
 *   follow ──> feed_open, in libuv's pool ──> welcome ──> fed ──> fed ──> ...
 *                                                          <── ack <── ...
 *
 * FLOW CONTROL. The bytes in flight to a replica are limited by send_window.h. A slow replica gets its records later,
 * from the disk: nothing is held in memory for it, and it is never cut off. A large record is sent in parts, each of
 * which is a heartbeat and is acknowledged.
 *
 * THE LOG IS KEPT for a replica that was cut off or is loading a copy, FEEDERS_KEEP_MS long, so that it needs no copy
 * when it is back.
 */
#ifndef KV_REPLICA_SYNC_SENDERS_H
#define KV_REPLICA_SYNC_SENDERS_H

#include "kvcore/net/conn.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/recovery/copy.h"
#include "kvcore/persist/recovery/feed.h"
#include "replica/sync/send_window.h"
#include "replica/sync/shard.h"
#include "replica/sync/sync_codec.h"

#include <uv.h>

enum { FEEDERS_KEEP_MS = 10 * 60 * 1000 };

enum feeder_state {
    FEEDER_LOOKS,  /* the place in the log is being looked for */
    FEEDER_WAITS,  /* for a snapshot, to copy it */
    FEEDER_COPIES, /* the store is copied to the replica */
    FEEDER_FEEDS,  /* the replica gets records */
};

struct feeders;

struct feeder {
    struct feeders *feeders;
    struct conn *conn; /* NULL: gone; the pool still works for it */
    struct joining who;
    enum feeder_state state;
    struct ack ack;   /* the last */
    int64_t heard_ms; /* when that came */
    int64_t level_ms; /* when the replica last had everything */
    int64_t since_ms; /* when it connected */
    uint64_t sent;    /* bytes of records and of the copy */
    uint64_t copy_bytes;
    bool told;                      /* it knows the roster */
    char refusal[ERROR_TEXT_BYTES]; /* why it is unreachable at its address; "": it is not known to be */
    int64_t call_back_ms;           /* when that is checked next */
    int64_t called_ms;              /* when the last check was sent */
    int64_t reached_ms;             /* when the last successful check was sent; 0: none has succeeded */
    bool call_back_was_reset;       /* the last check ended with a closed connection */
    bool is_logged_slow;            /* the log has reported that it is too slow for the in-sync set */
    /* The fields below are private. */
    struct send_window window;
    uint32_t id; /* of the request `follow`, while it has no answer */
    struct feed *feed;
    struct copy_source copy;
    uint64_t copied;
    uv_work_t work;
    bool working;
    int64_t looked_ms; /* when there was no snapshot yet */
    enum feed_start start;
    struct log_end common, ours;
    struct offset_entry hint;
    uint64_t until;
    int rc;
    size_t piece_bytes; /* how much to read next */
    struct buf chunk;
    int64_t chunk_offset; /* of `chunk` in a large record, or FEED_WHOLE */
    struct feeder *next, **link;
};

/* The part of the log that a replica may come back for. */
struct feeders_kept {
    uint64_t node, index;
    int64_t seen_ms;
};

struct feeders {
    uv_loop_t *loop;
    struct disk *disk; /* borrowed */
    struct feeder *first;
    uint64_t log_epoch;                  /* of the last record in the log */
    struct fed head;                     /* what all are told: epoch, committed, end */
    const struct membership *membership; /* borrowed */
    uint64_t forced_epoch;               /* for struct welcome */
    const struct lineage *lineage;       /* likewise; borrowed, and may be NULL */
    struct feeders_kept kept[SHARD_MEMBERS_MAX];
    struct buf scratch;
    /* There is no snapshot to copy yet: one has to be made. */
    void (*on_want_snapshot)(void *user);
    void (*on_closed)(void *user); /* set by feeders_close */
    void *user;
};

void feeders_open(struct feeders *feeders, uv_loop_t *loop, struct disk *disk, const struct membership *membership,
                  void (*on_want_snapshot)(void *user), void *user);
/* Every connection must be closed or given back. on_closed may fire before this returns. */
void feeders_close(struct feeders *feeders, void (*on_closed)(void *user));

/* A replica asks to follow by the request `id`. `hints`: the log's, or NULL. -ENOMEM. */
int feeders_add(struct feeders *feeders, struct conn *conn, uint32_t id, const struct joining *who,
                const struct offset_index *hints, int64_t now_ms);
/* NULL: this connection is no replica's. */
struct feeder *feeders_find(const struct feeders *feeders, const struct conn *conn);
struct feeder *feeders_of_node(const struct feeders *feeders, uint64_t node);
void feeders_acked(struct feeder *feeder, const struct ack *ack, const struct shard_times *times, int64_t now_ms);
void feeders_gone(struct feeder *feeder);
/* Ends the connections of replicas, when what was sent has left. `subs`: also those of sub-replicas. */
void feeders_part(struct feeders *feeders, bool subs);

/* Sends each replica what it lacks and has room for. `head`: what all messages say. `beats`: also where that is
 * nothing. */
void feeders_push(struct feeders *feeders, const struct fed *head, bool beats);
/* Sends only a heartbeat, without reading the log. Safe to call from a liveness observer (kvcore/base/liveness.h). */
void feeders_send_heartbeat(struct feeders *feeders, int64_t beat_ms, int64_t time_ns);
/* The roster has changed: all are told with the next push. */
void feeders_tell(struct feeders *feeders);

/* This member may come back with a log that ends at `index` or later. */
void feeders_expect(struct feeders *feeders, uint64_t node, uint64_t index, int64_t now_ms);
/* The log has to be kept from this record on. UINT64_MAX: nobody needs it. */
uint64_t feeders_needed_from(const struct feeders *feeders, int64_t now_ms);

#endif
