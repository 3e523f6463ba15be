/* The processes of a mount simulation. Each host runs one event loop, in a fiber. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_HOSTS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_HOSTS_H

#include "kvcore/rpc/request.h"
#include "tests/sim/mount/vfs.h"

#include <uv.h>

enum { PROGRAM_UID = 1000 };

struct host {
    char name; /* a letter */
    struct fiber *loop;
    bool has_events; /* the loop has something to do */
    uv_timer_t lease_timer;
    bool has_cache_lease; /* otherwise the host negotiates as an earlier release does */
    uint64_t paused_until_us;
    unsigned notify_us; /* how long each notification of a dentry takes */
    /* for a server: */
    uv_loop_t *server_loop;
    struct engine *engine;
    struct server *server;
    /* for a mount: */
    struct device *device;
    struct vfs vfs;
    bool is_privileged, buffers_writes;
    struct thread_pool *pool;
    /* for a key client: */
    struct client *client;
};

struct disk;

/* `disk` may be NULL. Only a store without one records its history (mount_history.h). */
struct host *host_start_server(struct disk *disk);
/* Opens the engine and the server, at the start or after both were closed. The calling fiber moves to this host. */
void host_open_store(struct host *host, struct disk *disk);
/* Returns when the mount is ready. With a `server` of NULL, the store is embedded. */
struct host *host_start_mount(char name, struct host *server, bool is_privileged, bool buffers_writes);
struct host *host_start_client(char name, struct host *server);
/* Sends a key client's request, and waits for the reply. Returns its error. */
int host_call(struct host *host, const struct kv_request *request);

static inline void host_wake(struct host *host)
{
    host->has_events = true;
    fiber_wake(host);
}

int kvfs_main(int argc, char **argv);

#endif
