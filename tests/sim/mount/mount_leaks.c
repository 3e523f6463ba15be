#include "tests/sim/mount/mount_leaks.h"

#include "fsd/device.h"
#include "fsd/keeper/slots.h"
#include "fsd/state/control_inodes.h"
#include "fsd/state/fs.h"
#include "kvcore/engine/engine.h"
#include "tests/sim/mount/mount_run.h"

enum { POLL_US = 10000, POLLS_MAX = 400 };

/* `find` returns a description of the leak, or NULL. */
static void await_no_leak(const struct host *host, const char *(*find)(const struct host *host))
{
    for (unsigned i = 0; i < POLLS_MAX && find(host); i++)
        fiber_sleep(POLL_US);
    const char *leak = find(host);
    if (leak)
        run_fail(VIOLATION_LEAK, "%c has %s", host->name, leak);
}

static const char *find_store_leak(const struct host *host)
{
    const struct store *store = &host->engine->store;
    const struct session *session;
    size_t held = 0, reserved = 0; /* a server that has restarted reserves inodes for a lease duration */
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        held += session->held.count;
        reserved += session->reserved.count;
    }
    if (store->locks.held || store->locks.waiting)
        return "a lock without an open file";
    return held || store->holder_counts.count > reserved ? "an unlinked inode that no program uses" : NULL;
}

static const char *find_wrong_count(const struct host *host)
{
    const struct fs *fs = host->device->conn.fs;
    const struct vfs_inode *inode;
    size_t count = 0;
    LIST_FOREACH(inode, &host->vfs.inodes, link) {
        if (inode == host->vfs.root || control_inodes_has_ino(inode->nodeid))
            continue;
        uint64_t lookups = lookup_counts_get(&fs->inodes, id_of_ino(inode->nodeid));
        if (lookups != inode->lookups)
            return run_format("a lookup count of %" PRIu64 " instead of %" PRIu64, lookups, inode->lookups);
        count++;
    }
    return fs->inodes.count != count ? "a lookup count for an inode that the kernel has forgotten" : NULL;
}

static const char *find_daemon_leak(const struct host *host)
{
    const struct fs *fs = host->device->conn.fs;
    if (!TAILQ_EMPTY(&host->vfs.unreplied) || slots_next(fs->journal, &(uint32_t){0}))
        return "a request without a reply";
    if (fs->open_files.count || fs->open_files.owner_count)
        return "a handle or a lock owner of a closed file";
    return find_wrong_count(host);
}

void leaks_check_store(const struct host *host) { await_no_leak(host, find_store_leak); }

void leaks_check_mount(const struct host *host)
{
    await_no_leak(host, find_daemon_leak);
    leaks_check_store(host->store_host ? host->store_host : host);
}

void leaks_check_counts(const struct host *host) { await_no_leak(host, find_wrong_count); }
