/* State and functions shared by the files that implement sentinel.h. */
#ifndef KV_SENTINEL_SENTINEL_INTERNAL_H
#define KV_SENTINEL_SENTINEL_INTERNAL_H

#include "kvcore/auth/auth.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/net/listeners.h"
#include "kvcore/os/clock.h"
#include "kvcore/page/page.h"
#include "kvcore/redis/redis_conn.h"
#include "kvcore/topology/slot_map.h"
#include "sentinel/core/event_log.h"
#include "sentinel/core/health_check.h"
#include "sentinel/sentinel.h"

/* One shard's monitor and the timer that drives it. */
struct monitor_io {
    struct sentinel *sentinel;
    struct monitor_settings settings;
    struct monitor monitor;
    uv_timer_t timer;
    struct failover_counts counts;
    bool is_retired; /* the shard has left the slot map, so the monitor is stopped and hidden */
    /* What subscribers were last told about the primary: */
    char published_primary[MEMBER_ADDRESS_BYTES];
    bool is_published_down;
};

/* The sentinel's view of its cluster's slot map. */
struct discovery {
    struct slot_map *map; /* NULL if there is no cluster */
    uint64_t version;     /* version of the slot map's register */
    uv_timer_t timer;
    bool call_pending, has_read; /* a call is in flight; the last call succeeded */
    bool is_stale;               /* the register may have changed since the last call started */
    int64_t list_updated_ms;
};

/* A client request that is waiting for a register call. */
struct pending_reply {
    struct sentinel_conn *client; /* NULL if the connection has closed */
    uint32_t id;
    const struct monitor_io *only; /* for `advice`: the shard that the request names, or NULL */
    LIST_ENTRY(pending_reply) list;
};

/* An accepted connection. */
struct sentinel_conn {
    struct conn conn;
    struct sentinel *sentinel;
    struct auth_conn auth;
    uint64_t id; /* counts the connections from 1 */
    struct redis_conn redis;
    struct buf subscriptions; /* private to redis_commands.c */
    LIST_HEAD(, pending_reply) pending_replies;
    LIST_ENTRY(sentinel_conn) list;
};

struct sentinel {
    uv_loop_t *loop;
    const struct settings *settings;
    struct live_config *live_config; /* NULL in a sentinel that runs inside a node */
    uint64_t id;                     /* random id of this process */
    uint64_t started_ms;
    struct registers *registers;
    struct login login; /* credentials for nodes and other sentinels */
    struct peers peers;
    struct auth *auth;
    struct listeners listeners;
    struct http_server *http; /* NULL without the setting `http` */
    struct page *page;        /* likewise */
    struct buf addresses;
    struct conn_group conns;
    LIST_HEAD(, sentinel_conn) clients;
    uint32_t client_count;
    uint64_t last_client_id;
    struct sentinel_peers peer_table;
    uv_timer_t ping_timer;
    int64_t clone_seen_ms;               /* when peer_table.clone last sent a ping */
    char logged_error[ERROR_TEXT_BYTES]; /* the registers' error that was last logged */
    struct event_log events;
    struct buf rows, text; /* scratch buffers for replies */
    bool closing;
    unsigned open; /* number of parts that the loop still uses, excluding the listeners */
    uint32_t monitor_count;
    struct monitor_io **monitors; /* configured monitors come first */
    struct discovery discovery;
};

static inline int64_t sentinel_wall_ms(void) { return clock_real_ns(clock_system()) / 1000000; }

/* --- sentinel_common.c --- */

/* Adds an event to the event log and to the daemon's log. `name` is the shard, or "" for an event about the
 * sentinels. */
void sentinel_log_event(struct sentinel *sentinel, const char *name, const char *event, const char *text);
/* Returns the monitor of the shard with this name, or NULL if there is none. */
struct monitor_io *sentinel_find(struct sentinel *sentinel, struct bytes name);
struct sentinel_peer *sentinel_find_peer(struct sentinel_peers *all, const char *address);
/* Returns why this sentinel's state describes the nodes of another installation, or NULL if it does not. */
const char *sentinel_clone_error(struct sentinel *sentinel);
/* Returns why clients must not get addresses from this sentinel, or NULL if they may. */
const char *sentinel_redirect_error(struct sentinel *sentinel);
/* Takes ownership of `user`, which on_reply must free. */
void sentinel_send_vote_request(struct sentinel *sentinel, const char *address, const struct vote_request *query,
                                peers_on_reply *on_reply, void *user);
/* Decodes a reply. Returns NULL if it is valid, or else the reason to ignore it. */
const char *sentinel_decode_vote(const struct sentinel *sentinel, const struct kv_reply *reply,
                                 struct vote_reply *ret_vote);

/* --- monitor_io.c --- */

/* Starts monitoring a shard. Copies the settings. Returns -ENOMEM on failure. */
int monitor_io_add(struct sentinel *sentinel, const struct monitor_settings *settings);
/* Applies new settings with the same name. Restarts a retired monitor. */
void monitor_io_reconfigure(struct monitor_io *io, const struct monitor_settings *settings);
void monitor_io_retire(struct monitor_io *io);
/* Handles the address that a node of the shard `name` has reported as its own. */
void monitor_io_report_address(struct sentinel *sentinel, const char *name, uint64_t node, const char *address);

/* --- discovery.c --- */

/* Returns -ENOMEM on failure. */
int discovery_start(struct sentinel *sentinel);
/* Schedules a read of the slot map. Call this when the map or the sentinel list may have changed. */
void discovery_wake(struct sentinel *sentinel);
/* Returns the address of a node that serves the cluster's clients, or "" if none is known. Requires a slot map. */
const char *discovery_client_address(const struct sentinel *sentinel);

/* --- sentinel_peers.c --- */

void sentinel_peers_start(struct sentinel *sentinel);
/* Pings all sentinels immediately if the registers' sentinel list has changed since the last ping. */
void sentinel_peers_sync_list(struct sentinel *sentinel);
/* Records the ping of a clone, for the events and the health check. */
void sentinel_peers_record_clone(struct sentinel *sentinel, const struct sentinel_clone *clone);
void sentinel_peers_build_reply(struct sentinel *sentinel, const struct vote_request *query,
                                struct vote_reply *ret_vote);

/* --- requests.c --- */

void requests_on_message(struct conn *conn, const struct message *message);

/* --- redis_commands.c --- */

extern const struct redis_host sentinel_redis_host;
/* Notifies Redis subscribers if the shard's primary has failed, recovered or changed since the last call. */
void redis_commands_publish_changes(struct monitor_io *io);

/* --- status.c --- */

/* Returns whether the sentinel is ready (readiness.h). If not, sets `reason`. */
bool status_is_ready(const struct sentinel *sentinel, struct errmsg *reason);

/* Adds the reply rows for `shards`, `nodes`, `sentinels`, `events` or `advice`. `only` restricts them to one shard, and
 * may be NULL. */
void status_add_rows(struct sentinel *sentinel, const struct kv_request *request, const struct monitor_io *only,
                     struct kv_fields *fields);

#endif
