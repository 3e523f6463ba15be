/* Runs a whole node in the test's thread: engine and server over a simulated disk, and clients that each send one
 * request at a time. Time, pool and disk do nothing by themselves (loop_sim.h, disk_sim.h).
 */
#ifndef KV_TESTS_SIM_NODE_NODE_SIM_H
#define KV_TESTS_SIM_NODE_NODE_SIM_H

#include "kvcore/base/errmsg.h"
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/message.h"
#include "kvcore/server/server.h"
#include "tests/support/disk_sim.h"

struct node_sim {
    struct disk *disk; /* its own: outlives the runs of the node */
    struct store_config config;
    uint32_t lease_ms;      /* 0: no leases */
    uint64_t history_bytes; /* 0: nobody can watch */
    bool member;            /* of a shard: it follows once it has started */
    unsigned number;        /* names its socket */
    /* While it runs. */
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    bool closed;
};

/* An empty disk; the node keeps a log, and takes snapshots only when it is asked or has to. */
void node_sim_init(struct node_sim *node, uint64_t seed);
/* Not while it runs. */
void node_sim_free(struct node_sim *node);

/* Loads what the disk holds. Fails the test where that cannot be. */
void node_sim_start(struct node_sim *node);
/* The same, but tells why it cannot be, and then nothing of the node is left. */
int node_sim_try_start(struct node_sim *node, struct errmsg *errmsg);
/* One turn of the loop. */
void node_sim_turn(struct node_sim *node);
/* Turns, with all the pool's work, until nothing more happens at this instant. */
void node_sim_settle(struct node_sim *node);
/* Ends it as SIGTERM would; all its clients are to be closed afterwards. */
void node_sim_stop(struct node_sim *node);
/* Nothing more reaches the disk. What was not synced may be lost too where it was the power. */
void node_sim_kill(struct node_sim *node, bool power);

/* For a group's setup: nodes log nothing, or all with KV_TEST_LOG. */
int node_sim_be_quiet(void **state);

struct client_sim {
    int fd;
    struct decoder *decoder;
    struct buf in;
    size_t used; /* of it, by what was heard last */
    uint32_t id; /* of the last request */
    enum kv_op op;
    bool waits;             /* for its answer */
    struct kv_reply reply;  /* until it is listened again */
    uint64_t recall_ticket; /* the last; 0: none has come */
};

void client_sim_open(struct client_sim *client, struct node_sim *node);
void client_sim_close(struct client_sim *client);

void client_sim_send(struct client_sim *client, const struct kv_request *request);
void client_sim_send_times(struct client_sim *client, const struct kv_request *request, int times);
/* Is an answer there? Of several requests sent at once the answers come one after the other; `waits` ends with the
 * last. Recalls are noted on the way. */
bool client_sim_hears(struct client_sim *client);

/* Sends, and lets the node work until the answer is there: its error. */
int client_sim_ask(struct client_sim *client, struct node_sim *node, const struct kv_request *request);

/* The commonest requests; `durability` may be NULL. */
struct kv_request request_set(const char *key, struct bytes value, const char *durability);
struct kv_request request_get(const char *key);

#endif
