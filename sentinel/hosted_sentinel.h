/* Manages the sentinel that runs inside kvcored, either from the node's configuration or at the request of `kv
 * cluster`.
 *
 * The operation `duty` starts a sentinel without a configuration file. That sentinel listens on the node's hosts, at
 * the node's port plus HOSTED_SENTINEL_PORT_OFFSET or, if that is taken, at an ephemeral port. It uses the node's
 * password, users and TLS settings. The file `sentinel/duty` in the data directory records its address and the
 * sentinels to join, so that it restarts with the node. The file is stored with the Paxos votes, so a node that has
 * lost its votes does not bootstrap new registers by itself.
 *
 * A copy of the data directory may lack votes, so the file `sentinel/copied` keeps its sentinel from starting. The
 * votes are not deleted: if all nodes move to new disks together, they hold the only slot map.
 *
 * If `port` or `announced_port` is set, an ephemeral port is never used, because port forwarding and firewall rules
 * would not cover it.
 *
 * Starting and removing a sentinel sync files, so both run in the thread pool.
 */
#ifndef KV_SENTINEL_HOSTED_SENTINEL_H
#define KV_SENTINEL_HOSTED_SENTINEL_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/net/service.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/membership.h"

enum { HOSTED_SENTINEL_PORT_OFFSET = KV_SENTINEL_PORT_DEFAULT - KV_PORT_DEFAULT };

struct hosted_sentinel;

/* All pointers are borrowed until hosted_sentinel_free. */
struct hosted_sentinel_options {
    const char *settings; /* path of the sentinel's configuration file, or "" */
    const char *dir;
    const struct auth_config *auth;
    const struct address *listen; /* the node's listen addresses */
    unsigned listen_count;
    const union socket_address *bound; /* the bound address for each entry of `listen` */
    int port;                          /* port to listen on; 0 for the default */
    int announced_port;                /* port at which other hosts reach the sentinel; 0 if the same */
    bool is_copy;                      /* the data directory was copied since the last start */
    bool is_restored;                  /* the operator wants the saved sentinel to run even from a copy */
    bool has_members;                  /* the node has the setting `members` */
    uint32_t down_after_ms;            /* for the shards without a monitor section */
    struct service *other;             /* handles all operations except `duty` */
};

/* Starts the configured or saved sentinel, if any. Returns a negative error and sets `errmsg` on failure. A saved
 * sentinel that cannot start is not an error: it is retried every second while the node serves. */
int hosted_sentinel_new(uv_loop_t *loop, const struct hosted_sentinel_options *options,
                        struct hosted_sentinel **ret_hosted, struct errmsg *errmsg);
struct service *hosted_sentinel_service(struct hosted_sentinel *hosted);

/* Starts a sentinel in the background, as `duty` does, unless another request is in progress. `node` is this node's
 * HOST:PORT. With no `others`, the sentinel bootstraps new registers. Sets `errmsg` to the last error, or "". */
void hosted_sentinel_create(struct hosted_sentinel *hosted, const char *node, const struct sentinel_list *others,
                            struct errmsg *errmsg);
/* Returns the announced address of the sentinel that `duty` has started, or "". */
const char *hosted_sentinel_address(const struct hosted_sentinel *hosted);
/* Returns whether the sentinel is a working acceptor, and its group. Both may be a second old. */
bool hosted_sentinel_can_vote(struct hosted_sentinel *hosted, struct sentinel_group *ret_group);

/* Applies to the running sentinel, and to any that starts later. Accepts NULL. */
void hosted_sentinel_set_down_after(struct hosted_sentinel *hosted, uint32_t down_after_ms);

/* Adds the sentinel's sections to the node's `info`, if the node runs a sentinel or fails to. */
void hosted_sentinel_add_info(struct hosted_sentinel *hosted, struct kv_fields *fields);

/* Closes the handles on the node's loop, so that the loop can end. The sentinel keeps running in its own thread.
 * Accepts NULL. */
void hosted_sentinel_close(struct hosted_sentinel *hosted);
/* Stops the sentinel. Call this after the loop has ended. Accepts NULL. */
void hosted_sentinel_free(struct hosted_sentinel *hosted);

#endif
