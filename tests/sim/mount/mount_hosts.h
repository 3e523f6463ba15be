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
    /* for a server, and the engine also for an embedded store: */
    uv_loop_t *server_loop;
    struct engine *engine;
    struct server *server;
    /* for a mount: */
    struct device *device;
    struct vfs vfs;
    bool is_privileged, buffers_writes;
    struct thread_pool *pool;
    struct host *store_host; /* NULL if the store is embedded */
    const char *mount_options;
    struct sim_keeper *keeper;   /* NULL unless the daemon restarts (mount_restarts.h) */
    void (*on_daemon_end)(void); /* may be NULL */
    /* for a key client: */
    struct client *client;
};

struct disk;

/* `disk` may be NULL. Only a store without one records its history (mount_history.h). */
struct host *host_start_server(struct disk *disk);
/* Kills the server or cuts its power, and starts it again. The calling fiber moves to this host. */
void host_crash_server(struct host *host, struct disk *disk, bool cuts_power);
/* Returns when the mount is ready. With a `server` of NULL, the store is embedded. */
struct host *host_start_mount(char name, struct host *server, bool is_privileged, bool buffers_writes);
/* Kills the mount's daemon, and breaks its connections. A killed caller must call fiber_exit. */
void host_kill_daemon(struct host *host);
void host_start_successor(struct host *host);
/* Moves the next request into the buffer, as read(2) does. Returns false if there is none. */
bool host_read_device(struct host *host, struct fuse_in_header *buffer);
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
