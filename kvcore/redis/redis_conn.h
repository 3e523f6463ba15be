/* The server side of a connection from a Redis client, shared by nodes, proxies and sentinels (the "hosts").
 *
 *    input ──> decode ──┬── AUTH, HELLO, SELECT, MULTI, ...: executed here ──────────────────┐
 *                       └── store command ──> the host's on_message ──> the host's reply ──> in order ──> conn->out
 *
 * A store command becomes a `struct message` with the operation `resp` or `resp_read`, which the connection's own
 * handler receives through on_lookahead and on_message, like a request in the native protocol. The host must execute
 * these requests in order, and must reply to each exactly once, with redis_conn_reply instead of encode_reply. It may
 * reply later and in any order: RESP has no message ids, so a reply is held here until all earlier ones have been sent.
 * Held replies count in conn->parked_bytes. conn_pause stops the decoding of commands.
 *
 * A host embeds a struct redis_conn next to each struct conn, and calls redis_conn_init and redis_conn_close for every
 * connection. conn_is_redis tells which protocol the client has chosen.
 *
 * A successful AUTH calls auth_events.on_admit with a `hello` that holds the user and the password. A Redis client may
 * authenticate again, even as another user; none of its requests is in flight then.
 */
#ifndef KV_REDIS_REDIS_CONN_H
#define KV_REDIS_REDIS_CONN_H

#include "kvcore/auth/auth.h"
#include "kvcore/net/conn.h"

struct redis_conn;
struct redis_state;
struct redis_topology;
struct refusals;
struct script_cache;
struct unknown_commands;

enum redis_host_kind { REDIS_HOST_NODE, REDIS_HOST_PROXY, REDIS_HOST_SENTINEL };

/* A store command that is being queued in a transaction. */
struct redis_queued {
    const struct kv_request *request; /* of this command alone, with `command` set */
    struct bytes first_path;          /* of the transaction's first key, watched or queued; empty if there is none */
    bool has_watched_keys;
};

/* What differs between the hosts. A sentinel has no store, so store commands are unknown commands there. */
struct redis_host {
    enum redis_host_kind kind;
    /* Returns the number that identifies the connection to operators. */
    uint64_t (*client_id)(struct redis_conn *redis);
    /* Fills in a node's place in its shard and cluster (topology.h). NULL for the other hosts. */
    void (*get_topology)(struct redis_conn *redis, struct redis_topology *topology);
    /* Makes a node read the slot map again soon. Clients request the map when they have lost a node, and would
     * otherwise learn of another shard's failover only seconds later. Required with get_topology. */
    void (*refresh_map)(struct redis_conn *redis);
    /* Returns whether the host is still loading its data. May be NULL. */
    bool (*is_loading)(struct redis_conn *redis);
    /* Returns the host's cache (script_cache.h). NULL for a sentinel. */
    struct script_cache *(*scripts)(struct redis_conn *redis);
    /* Returns the host's counters (unknown_commands.h). May be NULL. */
    struct unknown_commands *(*unknown_commands)(struct redis_conn *redis);
    /* Returns the host's counters (refusals.h). May be NULL. */
    struct refusals *(*refusals)(struct redis_conn *redis);
    /* Called when the client has chosen RESP. May be NULL. */
    void (*on_start)(struct redis_conn *redis);
    /* Called after redis_conn_set_name. May be NULL. */
    void (*on_name)(struct redis_conn *redis);
    /* Offered each command without keys that an authenticated client sends, even an unknown one. Returns 0 to decline
     * it, 1 after appending its reply to `out` or calling redis_conn_start_task, or -ENOMEM. May be NULL. */
    int (*on_command)(struct redis_conn *redis, const struct bytes *argv, size_t argc, struct buf *out);
    /* Returns 0 to let the command be queued, -ENOMEM, or 1 after appending to `out` the error with which EXEC would
     * fail now. May instead call redis_conn_start_task and return 0; the task then replies QUEUED, or replies with an
     * error and calls redis_conn_fail_transaction. May be NULL. */
    int (*check_queued)(struct redis_conn *redis, const struct redis_queued *queued, struct buf *out);
};

/* A command whose reply is built from the replies to ordinary requests, such as `info`. The connection's later commands
 * wait until the task has ended. */
struct redis_task {
    /* Called first with a NULL reply, and then with the reply to each request. Returns 0 after appending the command's
     * reply to `out`, 1 after filling *ret_request (zeroed before the call) with the next request, or -ENOMEM. The
     * request's data must stay valid until the next call. */
    int (*step)(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                struct kv_request *ret_request, struct buf *out);
    /* Called exactly once, when the task has ended or the connection has closed. */
    void (*free)(struct redis_task *task);
};

struct redis_conn {
    struct conn_reader reader;
    const struct redis_host *host;
    struct conn *conn;
    struct auth_conn *auth;
    bool is_resp3;
    uint32_t database;
    char *name;                            /* NULL unless the client has set one */
    bool accepts_replica;                  /* the client has sent READONLY */
    bool has_listed_nodes;                 /* the client has sent CLUSTER SLOTS, SHARDS or NODES */
    bool is_info_optional;                 /* the current command can do without the reply to its `info` */
    char library[47], library_version[24]; /* from CLIENT SETINFO, truncated */
    /* The fields below are private. */
    uint32_t last_id;    /* of the newest command */
    uint32_t sent_id;    /* the replies up to this id are in conn->out or have been sent */
    uint32_t aborted_id; /* see redis_conn_note_exec_error */
    bool has_aborted_id;
    bool is_awaiting;          /* last_id is the request of a task, whose reply does not go to the client */
    struct redis_state *state; /* allocated at the first input */
};

/* Lets the client of an initialized connection choose RESP. Allocates nothing. Borrows all arguments. */
void redis_conn_init(struct redis_conn *redis, const struct redis_host *host, struct conn *conn,
                     struct auth_conn *auth);

/* Call this from on_close. Replies that arrive afterwards are ignored. */
void redis_conn_close(struct redis_conn *redis);

/* Sends the reply to the request with this message id, after all earlier replies. An error becomes a Redis error reply.
 * Closes the connection if memory runs out. Returns the size of a BYTES reply, and otherwise 0. */
size_t redis_conn_reply(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply);

/* Like redis_conn_reply, but neither flushes nor closes the connection. Returns 0 or -ENOMEM. */
int redis_conn_add_reply(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply);

/* redis_conn_add_reply in two steps, for a host that delays encoded replies: redis_conn_encode appends the reply to
 * `out`, and redis_conn_send later sends those bytes, or an error from redis_encode_error instead. Both return 0 or
 * -ENOMEM. */
int redis_conn_encode(struct redis_conn *redis, struct buf *out, uint32_t id, const struct kv_reply *reply);
int redis_conn_send(struct redis_conn *redis, uint32_t id, struct bytes encoded);

/* A shortcut for redis_conn_send: if redis_conn_is_next is true, the host may encode the reply into conn->out and then
 * call redis_conn_sent, which returns 0 or -ENOMEM. */
static inline bool redis_conn_is_next(const struct redis_conn *redis, uint32_t id)
{
    return id == redis->sent_id + 1 && !(redis->is_awaiting && id == redis->last_id);
}
int redis_conn_sent(struct redis_conn *redis);

/* Appends the Redis error reply for an error code (base/error.h) and its message. Returns 0 or -ENOMEM. */
int redis_encode_error(struct buf *out, int code, const char *text);
/* The same for an error reply, whose cause may select the prefix. */
int redis_encode_failure(struct buf *out, const struct kv_reply *reply);

/* Call this directly before the reply to a request with KV_RESP_EXEC is encoded, unless a part of the transaction may
 * have run elsewhere. An error that proves that no command has run then becomes EXECABORT, as in Redis. */
void redis_conn_note_exec_error(struct redis_conn *redis, uint32_t id, const struct kv_reply *reply);

/* Makes EXEC fail, if a transaction is open. */
void redis_conn_fail_transaction(struct redis_conn *redis);

/* Sends a message that is not the reply to a command, after the replies to all commands so far. Closes the connection
 * if memory runs out. */
void redis_conn_push(struct redis_conn *redis, struct bytes encoded);

/* Stops or resumes the decoding of commands, independently of conn_pause. A host uses this while a request waits to be
 * executed, so that later ones do not overtake it. */
void redis_conn_block(struct redis_conn *redis, bool is_blocked);

/* Closes the connection after the replies to the commands that have arrived so far. */
void redis_conn_close_after_input(struct redis_conn *redis);

/* Makes the task produce the reply to the command that is being executed. Takes `task`. */
void redis_conn_start_task(struct redis_conn *redis, struct redis_task *task);

/* Sets the name of the connection, or removes it if `name` is empty. Returns -EINVAL if Redis does not allow the name,
 * or -ENOMEM. */
int redis_conn_set_name(struct redis_conn *redis, struct bytes name);

#endif
