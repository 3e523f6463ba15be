/* A node's duty as a sentinel: the sentinel inside kvcored, which its configuration names or `kv cluster` asks for.
 *
 * The operation `duty` starts one without any settings. It listens on the node's hosts, at the node's port plus
 * DUTY_PORT_OFFSET or else at one that the system chooses, and has the node's password, users and TLS. The file
 * `sentinel/duty` in the data directory has its address and the sentinels that it was to join, so that it starts again
 * with the node. That file lies beside the votes: a node that has lost those does not found registers anew by itself.
 *
 * If either port is configured, the system never chooses one: a port forwarder or a firewall would not know it.
 */
#ifndef KV_SENTINEL_HOSTED_SENTINEL_H
#define KV_SENTINEL_HOSTED_SENTINEL_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/net/service.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/topology/address.h"

enum { DUTY_PORT_OFFSET = KV_SENTINEL_PORT_DEFAULT - KV_PORT_DEFAULT };

struct duty;

/* All is borrowed until the duty is freed. */
struct duty_options {
    const char *settings; /* the file of a configured sentinel; "": none */
    const char *dir;
    const struct auth_config *auth;
    const struct address *listen; /* of the node */
    unsigned listen_count;
    const union socket_address *bound; /* for each of `listen` */
    int port;                          /* on which the sentinel listens; 0: the default */
    int announced_port;                /* at which other hosts reach it; 0: the port that it listens on */
    bool votes_are_stale;              /* the directory is a copy: the remembered sentinel does not start */
    struct service *other;             /* gets all other operations */
};

/* Starts the sentinel that is configured or remembered. Negative with a sentence in `errmsg`. A remembered one that
 * cannot start is no error: it is tried again each second, while the node serves. */
int duty_new(uv_loop_t *loop, const struct duty_options *options, struct duty **ret_duty, struct errmsg *errmsg);
struct service *duty_service(struct duty *duty);

/* Lets the loop end; the sentinel goes on in its own thread. Accepts NULL. */
void duty_close(struct duty *duty);
/* Stops the sentinel, after the loop has ended. Accepts NULL. */
void duty_free(struct duty *duty);

#endif
