/* State shared by server.c (setup and shutdown), clients.c (connections), requests.c and replies.c. */
#ifndef KV_SERVER_SERVER_INTERNAL_H
#define KV_SERVER_SERVER_INTERNAL_H

#include "kvcore/auth/auth.h"
#include "kvcore/net/listeners.h"
#include "kvcore/redis/script_cache.h"
#include "kvcore/server/latency.h"
#include "kvcore/server/lease_queue.h"
#include "kvcore/server/outbox.h"
#include "kvcore/server/parked.h"
#include "kvcore/server/server.h"
#include "kvcore/server/time_slice.h"

/* How fast a client reads large replies (read_budget.c). Times are the loop's. */
struct large_reader {
    uint64_t reply_ms; /* when its last large reply was added, or 0 once the socket has taken that */
    uint64_t slow_until_ms;
    uint64_t unread_bytes; /* at the last check */
    uint64_t stalled_ms;   /* for how long the checks have seen the same unread_bytes */
};

struct read_budget {
    uint64_t bytes;         /* of the large replies since the last late work, which runs at most once in an iteration */
    uint64_t stalled_bytes; /* of the unsent replies to stalled clients, at the last check */
    uint64_t waits;         /* counts the requests that had to wait */
    uv_timer_t timer;       /* runs while requests wait */
};

/* The start of a request that arrives in parts (parts.c). */
struct request_parts {
    struct buf bytes;
    struct frame_scan scan;
};

/* A connection's streams (bucket_wait.c). */
struct streams {
    uint32_t current;    /* of the requests that arrive now */
    struct buf blocked;  /* a uint32_t for each stream that waits for the bucket */
    uint64_t run_number; /* the run of parked requests for which `blocked` is valid */
};

/* An accepted connection. */
struct client_conn {
    struct conn conn;
    struct auth_conn auth;
    struct redis_conn redis;
    struct session *session; /* own_session or a resumable session; NULL once detached from the store */
    struct session own_session;
    struct outbox outbox;
    struct lease_waiter waiter;
    struct time_slice slice;
    struct large_reader reader;
    struct request_parts parts;
    struct streams streams;
    struct request_times yielded_times; /* of the request that has yielded */
    struct conn_latency latency;
    uint64_t parked_count;
    uint64_t checked_bytes_in; /* conn.bytes_in at the last check for expired sessions */
    bool is_lingering;         /* the connection has closed, but its notifications still wait for the lease */
    struct wait *waits;        /* replies that wait for recalls */
    struct server *server;
    LIST_ENTRY(client_conn) list;
};

struct server {
    uv_loop_t *loop;
    struct store *store;
    struct server_options options;
    struct conn_group group;
    struct outboxes outboxes;
    struct latency latency;
    struct script_cache scripts;
    struct service *service; /* borrowed; may be NULL */
    struct lease_queue lease_queue;
    struct time_slices slices;
    struct read_budget read_budget;
    struct parked parked;
    uint64_t parked_generation; /* slot ownership generation when the last run of parked requests started */
    uint64_t slice_generation;  /* slot ownership generation when the last replay time slice ended */
    bool is_replay_paused;      /* that slice was used up; the replay continues in the next loop iteration */
    struct store_sink sink;     /* detects slot ownership changes, which may unblock parked requests */
    struct listeners listeners;
    struct auth *auth;
    LIST_HEAD(, client_conn) clients;
    uint32_t client_count, lingering_count; /* each connection is counted in exactly one of the two */
    uint64_t accepted;
    struct store_info_source info;
    struct kv_reply reply; /* scratch space; each reply is encoded immediately */
    struct buf redirect;   /* the bytes of `reply` after redis_routing_redirect */
    struct bytes redirect_piece;
    uint32_t open_handles; /* number of connections and loop handles that have not closed yet */
    bool closing;
    uv_timer_t session_timer; /* expires sessions and queries mounts for their open inodes; stopped when not needed */
    uv_idle_t late_work;      /* runs postponed work, such as deferred replies and recalls */
    uv_timer_t inuse_timer;   /* batches in-use queries about unlinked inodes */
    void (*on_closed)(void *user);
    void *user;
};

static inline int64_t server_now_ns(const struct server *server) { return clock_mono_ns(server->store->options.clock); }

/* --- server.c --- */

/* Makes the loop run postponed work. `user` is the server. */
void server_schedule_late_work(void *user);

/* Frees a closing server once its last handle has closed. */
void server_finish_if_closed(struct server *server);

/* --- bucket_wait.c --- */

/* Handles the operation `stream`. */
void bucket_wait_select_stream(struct client_conn *client, const struct message *message);
/* Tells a client that supports streams that the node now has a bucket. */
void bucket_wait_request_streams(struct client_conn *client);

/* Returns whether the request would overtake one of its stream that is parked for the bucket. */
bool bucket_wait_is_blocked(struct client_conn *client, enum kv_op op, uint32_t stream);
/* Sets either `parks` or `yields` for a request that waits for the bucket, itself or because it `is_blocked`. */
struct bucket_wait bucket_wait_begin(struct client_conn *client, enum kv_op op, uint32_t stream, bool is_blocked,
                                     struct store_outcome *outcome);
/* Returns whether a parked request cannot continue in the current run. If so, blocks its stream again. */
bool bucket_wait_renew(const struct parked_request *request);
/* Lets the paused connections continue that may be able to. Call this after store_wake_parked. */
void bucket_wait_wake_paused(struct server *server);

/* Returns the number of requests that are parked or paused for the bucket. */
uint64_t bucket_wait_count(const struct server *server);

/* --- clients.c --- */

/* Callback of struct listeners. */
int clients_on_connection(struct listeners *listeners, int fd, bool unix_socket);

void clients_start_session_timer(struct server *server);
void clients_describe_session(const struct session *session, struct kv_fields *fields);

/* Frees the closed connections whose queued notifications have run, or all if the server is closing. */
void clients_free_lingering(struct server *server);

/* --- parts.c --- */

typedef void parts_run(struct client_conn *client, const struct message *message, int64_t now_ns);

/* Handles the operation `part`, and calls `run` if it completes a request. A failure closes the connection. */
void parts_add(struct client_conn *client, const struct message *part, parts_run *run, int64_t now_ns);
void parts_drop(struct client_conn *client);

/* --- requests.c --- */

/* Callbacks of struct conn_handler. */
void requests_on_lookahead(struct conn *conn, const struct message *messages, size_t count);
void server_on_message(struct conn *conn, const struct message *message);
void requests_on_batch_end(struct conn *conn);

/* Runs the waiting requests that can continue, oldest first, for one time slice. */
void requests_resume(struct server *server);

/* Runs the next request that has yielded. Returns whether more can continue immediately. */
bool requests_retry_yielded(struct server *server);

/* Starts a new read budget, and runs the large reads that it allows. */
void requests_retry_large_reads(struct server *server);

/* Drops the client's requests that wait for the lease. */
void requests_drop_queued(struct client_conn *client);

/* Reports the size of the queue of parked requests to the store. */
void requests_count_parked(struct server *server);

/* --- read_budget.c --- */

/* Call this before each request. Returns whether the client may get a large reply now. */
bool read_budget_begin_request(struct client_conn *client);
/* Call this for each large reply. */
void read_budget_charge(struct client_conn *client, uint64_t reply_bytes);
/* Call this when a request has yielded because of its large reply. */
void read_budget_on_wait(struct server *server);
/* Returns the first of these requests that may run now, or NULL. */
struct time_slice *read_budget_next(const struct server *server);
/* Callback of struct conn_handler. */
void read_budget_on_written(struct conn *conn);

/* --- replies.c --- */

/* Sends a reply once `wait` is satisfied. For a retried request, `replayed` is the encoded reply from the reply
 * cache. Returns what the reply waits for. */
enum outbox_reason replies_send(struct client_conn *client, uint32_t id, struct kv_reply *reply, struct bytes replayed,
                                const struct durability_wait *wait);

/* Sends, delays or drops the reply to a request that has run for the last time, and accounts for the request. */
void replies_complete(struct client_conn *client, const struct message *message, const struct store_outcome *outcome,
                      const struct request_times *times);

/* Sends deferred replies of one kind for one time slice. Returns whether more may be ready. */
bool replies_send_deferred(struct server *server, bool is_bulk);

/* Sends pending recalls, and the replies whose recalls have been acknowledged. Also releases unlinked inodes that no
 * mount uses, and schedules in-use queries for the others. */
void replies_send_recalls(struct server *server);

/* --- redis_routing.c --- */

/* The hooks of struct redis_host. */
void redis_routing_get_topology(struct redis_conn *redis, struct redis_topology *topology);
void redis_routing_refresh_map(struct redis_conn *redis);
int redis_routing_check_queued(struct redis_conn *redis, const struct redis_queued *queued, struct buf *out);
/* Call this before a replica executes a Redis client's request. Returns false if the connection must be closed. */
bool redis_routing_admit(struct client_conn *client, const struct kv_request *request);
/* If server->reply is an error that another node of the cluster would not give, turns it into MOVED or ASK. */
void redis_routing_redirect(struct client_conn *client, const struct kv_request *request);

#endif
