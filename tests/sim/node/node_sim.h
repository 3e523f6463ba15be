/* Runs a whole node in the test's thread: the engine and the server on a simulated disk, with clients that each send
 * one request at a time. Time, the thread pool and the disk advance only under the test's control (loop_sim.h,
 * disk_sim.h).
 */
#ifndef KV_TESTS_SIM_NODE_NODE_SIM_H
#define KV_TESTS_SIM_NODE_NODE_SIM_H

#include "kvcore/base/errmsg.h"
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/message.h"
#include "kvcore/server/server.h"
#include "tests/support/disk_sim.h"

#include <sys/un.h>

struct node_sim {
    struct disk *disk; /* owned; survives restarts of the node */
    struct store_config config;
    uint32_t lease_ms;      /* 0 disables leases */
    uint64_t history_bytes; /* 0 disables `watch` */
    bool member;            /* the node belongs to a shard, and starts as a replica */
    bool has_bucket;        /* the test adds a tier after each start */
    struct sockaddr_un socket;
    /* Valid while the node is running. */
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    bool closed;
};

/* Creates an empty disk. The node writes a log, and takes snapshots only on request or when it must. */
void node_sim_init(struct node_sim *node, uint64_t seed);
/* The node must not be running. */
void node_sim_free(struct node_sim *node);

/* Loads the store from the disk. Fails the test on error. */
void node_sim_start(struct node_sim *node);
/* Like node_sim_start, but returns the error. The node is then not running. */
int node_sim_try_start(struct node_sim *node, struct errmsg *errmsg);
/* Runs one event-loop iteration. */
void node_sim_step(struct node_sim *node);
/* Runs the event loop and the thread pool until no work is left at the current time. */
void node_sim_run_until_idle(struct node_sim *node);
/* Advances the clock, and runs the node until it is idle. */
void node_sim_pass_time(struct node_sim *node, uint64_t ms);
/* Requests a snapshot, and runs the node until the obsolete files are removed. */
void node_sim_snapshot(struct node_sim *node);
/* Applies and logs an effect that only a migration would cause. */
void node_sim_apply(struct node_sim *node, struct effect *effect);
/* Stops the node as SIGTERM would. The caller must close the node's clients afterwards. */
void node_sim_stop(struct node_sim *node);
/* Stops the node without any further disk write. With `power`, unsynced data may be lost too. */
void node_sim_kill(struct node_sim *node, bool power);

/* A cmocka group setup. Nodes log nothing, or everything if KV_TEST_LOG is set. */
int node_sim_setup_logging(void **state);

struct client_sim {
    int fd;
    struct decoder *decoder;
    struct buf in;
    size_t used; /* the bytes of `in` that belong to the last message */
    uint32_t id; /* the id of the last request */
    enum kv_op op;
    bool is_waiting;        /* the last request has no reply yet */
    struct kv_reply reply;  /* valid until the next client_sim_receive */
    uint64_t recall_ticket; /* the ticket of the last recall, or 0 */
};

void client_sim_open(struct client_sim *client, struct node_sim *node);
void client_sim_close(struct client_sim *client);

void client_sim_send(struct client_sim *client, const struct kv_request *request);
void client_sim_send_times(struct client_sim *client, const struct kv_request *request, int times);
/* Reads the next reply without blocking, and returns whether there was one. Pipelined requests need one call each;
 * `is_waiting` is cleared by the last reply. Recalls are recorded in recall_ticket. */
bool client_sim_receive(struct client_sim *client);

/* Sends the request, and runs the node until the reply arrives. Returns the reply's error. */
int client_sim_call(struct client_sim *client, struct node_sim *node, const struct kv_request *request);

/* Build common requests. `durability` may be NULL. */
struct kv_request request_set(const char *key, struct bytes value, const char *durability);
struct kv_request request_get(const char *key);

#endif
