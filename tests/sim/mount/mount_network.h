/* Relays the messages between the clients and the store, in order, and delays each of them.
 *
 * The connections are real Unix sockets. They are deterministic, because data is readable when its write returns.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_NETWORK_H
#define KV_TESTS_SIM_MOUNT_MOUNT_NETWORK_H

#include "tests/sim/mount/mount_hosts.h"

/* Starts a relay to the server's socket at `path`. Returns the address for the client, as a text of run_format. */
const char *network_connect(struct host *client, struct host *server, const char *path);
/* Takes what the host has sent. Call it after each iteration of the host's loop. */
void network_collect(const struct host *host);
/* Breaks the client's connection, if any, and loses the messages in flight. */
void network_cut(const struct host *client);
/* Detaches the connection from a client that has died. Its last messages arrive after `delay_us`, so those of its
 * successor may overtake them. */
void network_orphan(const struct host *client, uint64_t delay_us);
/* Delivers none of the client's messages before this time. */
void network_pause(const struct host *client, uint64_t until_us);
/* Delays each message to the client by `delay_us`, but not beyond `until_us`. */
void network_delay_replies(const struct host *client, uint64_t delay_us, uint64_t until_us);
/* Returns whether a pause is in progress, and has lasted this long. */
bool network_is_paused(uint64_t min_us);
/* Breaks all connections. New ones wait while the network is down. */
void network_set_down(bool is_down);
/* Returns the number of requests that have reached the store, apart from pings and hellos. */
uint64_t network_requests(void);

#endif
