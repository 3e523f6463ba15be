/* The state that redis_client.c (requests) and redis_nodes.c (servers and their discovery) share. */
#ifndef KV_REDIS_CLIENT_REDIS_CLIENT_INTERNAL_H
#define KV_REDIS_CLIENT_REDIS_CLIENT_INTERNAL_H

#include "kvcore/redis_client/redis_client.h"
#include "kvcore/redis_client/redis_routing.h"

#include <sys/queue.h>

enum redis_deployment { REDIS_UNDISCOVERED, REDIS_SINGLE, REDIS_SENTINELS, REDIS_CLUSTER };

/* A server that the client knows of. Only the timer frees a node, and never one with a link. */
struct redis_node {
    TAILQ_ENTRY(redis_node) list;
    struct redis_client *client;
    uint64_t id; /* replaced when the node stops being a primary */
    struct address_node address;
    struct redis_link *link; /* NULL while disconnected */
    uint64_t connection;     /* identifies the last link that became ready */
    uint64_t importing_from; /* if it has no slots, the id of a primary that is migrating one to it, or 0 */
    bool is_seed;            /* listed in the URL */
    bool has_reset;          /* the server has closed a connection, and no probe has found a cause */
    bool is_sentinel;
    bool is_primary, was_primary;
    bool is_listed;        /* in the cluster's slot map, as a primary or a replica */
    bool is_replica;       /* by its own last report */
    bool is_polling;       /* a poll is in flight */
    bool knows_migrations; /* CLUSTER NODES has been answered on this link */
    bool reads_migrations; /* CLUSTER NODES is in flight */
    bool uses_url_host;    /* its certificate is checked against the URL's host name instead of its IP address */
    uint64_t wanted_ms;    /* a redirect keeps it connected until this time */
    uint64_t reconnect_ms; /* the earliest time of the next attempt */
    uint64_t last_poll_ms;
    unsigned failures; /* since it last replied to a poll */
    int error;         /* of the last connection or poll; 0 once it works again */
    char message[ERROR_TEXT_BYTES];
    struct redis_sentinel_report report;
    char name[];
};

TAILQ_HEAD(redis_pending_list, redis_pending);

struct redis_client {
    uv_loop_t *loop;
    uv_timer_t timer;
    struct redis_url url;
    struct tls *tls;
    struct redis_link_group *links;
    void (*on_start)(void *user, int error, const char *message);
    void *start_user;
    void (*on_change)(void *user);
    void *change_user;
    bool has_started, is_freed, has_logged_multi, has_logged_full, has_logged_migrations;

    enum redis_deployment deployment;
    TAILQ_HEAD(, redis_node) nodes;
    size_t node_count;
    uint64_t last_id;
    uint64_t created_ms, last_poll_ms;
    struct redis_node *owners[SLOTS]; /* NULL for a slot without a primary; outside a cluster, all are the same */
    bool has_changed;                 /* `owners` has changed since on_change was called */
    struct redis_primary primaries[REDIS_NODES_MAX];
    size_t primary_count;

    struct redis_pending_list waiting, sent;
    struct redis_pending_list failed; /* their callbacks are about to fire */
    size_t pending_count;
    uint64_t held_bytes;
};

/* --- redis_client.c --- */

/* Makes the timer fire in the next loop iteration. It connects, polls, sends waiting requests and notifies the user. */
void redis_client_wake(struct redis_client *client);

/* --- redis_nodes.c --- */

/* Adds the nodes of the URL. Returns -ENOMEM on failure. */
int redis_nodes_init(struct redis_client *client);
void redis_nodes_close(struct redis_client *client);

/* Opens and closes links, and sends the polls that are due. Returns whether a primary is missing or unresponsive. */
bool redis_nodes_tick(struct redis_client *client);

/* Calls on_change and on_start if they are due. */
void redis_nodes_notify(struct redis_client *client);

/* Returns NULL if no node has this id any more. */
struct redis_node *redis_nodes_find(const struct redis_client *client, uint64_t id);

/* Returns the target of a redirect and keeps it connected for a while, or returns NULL if there is no room for it.
 * After MOVED, the slot map is read again. */
struct redis_node *redis_nodes_follow(struct redis_client *client, const struct address_node *target, bool has_moved);

/* If every node of the URL has failed, returns the one whose error best explains why no primary is known. */
const struct redis_node *redis_nodes_failed_seed(const struct redis_client *client);

static inline bool redis_node_is_ready(const struct redis_node *node)
{
    return node->link && redis_link_is_ready(node->link);
}

#endif
