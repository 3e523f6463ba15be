#include "tests/sim/mount/mount_prefetch.h"

#include "fsd/cache/meta_cache_internal.h"
#include "fsd/device.h"
#include "fsd/state/fs.h"
#include "kvcore/engine/engine.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

WRAP(meta_cache_drop_listing);
WRAP(meta_cache_recall);

enum { FILES = 12, DOTS = 2, STALL_US = 1000, DEADLOCK_US = 30000000, NEW_MODE = S_IRWXU };
enum { CHANGES = 4, IDLE_US = 200000, REPLY_US = 20000 };

static struct {
    struct host *server, *mount, *writer;
} sim;

/* --- bugs --- */

void __wrap_meta_cache_drop_listing(struct cached_dir *dir)
{
    if (!run_has_bug(BUG_OUTDATED_PAGES))
        __real_meta_cache_drop_listing(dir);
}

static void recall_without_listing(struct meta_cache *cache, const struct kv_invalidation *change)
{
    struct cached_dir *dir = lru_table_find(&cache->dirs, change->id);
    struct cached_listing listing = {0};
    if (dir && dir->listing.is_prefetched) {
        listing = dir->listing;
        dir->listing = (struct cached_listing){0};
    }
    __real_meta_cache_recall(cache, change);
    if (!listing.is_prefetched)
        return;
    dir = lru_table_add(&cache->dirs, change->id, sizeof *dir);
    TAILQ_INIT(&dir->pages);
    dir->listing = listing;
}

void __wrap_meta_cache_recall(struct meta_cache *cache, const struct kv_invalidation *change)
{
    if (run_has_bug(BUG_RECALLED_LISTING)) {
        recall_without_listing(cache, change);
        return;
    }
    struct page_list pages = TAILQ_HEAD_INITIALIZER(pages);
    struct cached_dir *dir = run_has_bug(BUG_RECALLED_PAGES) ? lru_table_find(&cache->dirs, change->id) : NULL;
    if (dir)
        TAILQ_CONCAT(&pages, &dir->pages, link);
    __real_meta_cache_recall(cache, change);
    if (!dir || lru_table_find(&cache->dirs, change->id))
        return;
    dir = lru_table_add(&cache->dirs, change->id, sizeof *dir);
    TAILQ_INIT(&dir->pages);
    TAILQ_CONCAT(&dir->pages, &pages, link);
}

/* --- calls --- */

static const char *path_of(const char *dir, unsigned file) { return run_format("%s/%u", dir, file); }

static void write_key(struct kv_request request, const char *key)
{
    request.inode = kv_ref_key(bytes_of(key));
    CHECK(host_call(sim.writer, &request) == 0);
}

static void create_files(const char *dir)
{
    for (unsigned i = 0; i < FILES; i++)
        write_key((struct kv_request){.op = KV_OP_SET}, path_of(dir, i));
}

static struct fuse_attr stat_path(const char *path)
{
    struct vfs_file *file;
    struct fuse_attr attr;
    CHECK(vfs_open(&sim.mount->vfs, path, O_PATH, &file) == 0 && vfs_stat(file->inode, false, &attr) == 0);
    vfs_close(file);
    mount_run.result->calls++;
    return attr;
}

static void expect_requests(const char *calls, uint64_t before, uint64_t count_max)
{
    if (network_requests() - before > count_max)
        run_fail(VIOLATION_UNCACHED, "%s sends %" PRIu64 " requests", calls, network_requests() - before);
}

/* --- pages of a listing --- */

/* The kernel gets one file, and the mount keeps the others. */
static struct vfs_file *start_listing(const char *path, struct vfs_listing *ret_listing)
{
    struct vfs_file *dir;
    create_files(path);
    CHECK(vfs_open(&sim.mount->vfs, path, O_RDONLY, &dir) == 0 && vfs_list(dir, 1, ret_listing) == 0);
    CHECK(ret_listing->count == DOTS + 1);
    return dir;
}

/* Lists the remaining files with their attributes, as `ls -l` does. */
static void finish_listing(struct vfs_file *dir, struct vfs_listing *listing)
{
    for (unsigned count = 0; listing->count > count;) {
        count = listing->count;
        dir->inode->wants_readdirplus = true;
        CHECK(vfs_continue_listing(dir, 1, listing) == 0);
    }
    vfs_close(dir);
}

static void list_unchanged_dir(const char *path)
{
    struct vfs_listing listing = {0};
    struct vfs_file *dir = start_listing(path, &listing);
    uint64_t requests = network_requests();
    finish_listing(dir, &listing);
    expect_requests("the rest of a listing", requests, 1);
    if (listing.count != DOTS + FILES)
        run_fail(VIOLATION_LISTING, "a listing of %s has %u entries", path, listing.count);
}

static void remove_files_during_listing(const char *path, bool is_local)
{
    struct vfs_listing listing = {0};
    struct vfs_file *dir = start_listing(path, &listing);
    for (unsigned i = 0; i < FILES; i++)
        if (is_local)
            CHECK(vfs_unlink(&sim.mount->vfs, path_of(path, i)) == 0);
        else
            write_key((struct kv_request){.op = KV_OP_UNLINK}, path_of(path, i));
    stat_path(path); /* leases the directory again */
    dir->inode->wants_readdirplus = false;
    CHECK(vfs_continue_listing(dir, UINT_MAX, &listing) == 0);
    vfs_close(dir);
    if (listing.count != DOTS + 1)
        run_fail(VIOLATION_LISTING, "a getdents of %s shows a name that was removed before it started", path);
}

static void change_modes_during_listing(const char *path)
{
    struct vfs_listing listing = {0};
    struct vfs_file *dir = start_listing(path, &listing);
    for (unsigned i = 0; i < FILES; i++)
        write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_MODE, .mode = NEW_MODE}, path_of(path, i));
    finish_listing(dir, &listing);
    for (unsigned i = 0; i < FILES; i++)
        if (stat_path(path_of(path, i)).mode != (S_IFREG | NEW_MODE))
            run_fail(VIOLATION_ATTRS, "a listing has restored the old mode of %s", path_of(path, i));
}

/* --- attributes of a listing that the kernel has cached --- */

static void show_tree_sizes(bool shows)
{
    struct lease_client *client;
    TAILQ_FOREACH(client, &sim.server->engine->coherence.clients, list)
        client->supports_trees = shows;
}

/* With sizes, these small directories would be fetched as subtrees before this rule applies. */
static void walk_after_eviction(void)
{
    static const char *const paths[] = {"e", "f", "g"};
    enum { DIRS = sizeof paths / sizeof *paths };
    struct vfs_listing listing = {0};
    struct fs *fs = sim.mount->device->conn.fs;
    for (unsigned i = 0; i < DIRS; i++) /* an open directory keeps its listing */
        CHECK(vfs_continue_listing(start_listing(paths[i], &listing), UINT_MAX, &listing) == 0);
    show_tree_sizes(false);
    vfs_drop_caches(&sim.mount->vfs);
    meta_cache_set_enabled(&fs->meta_cache, true); /* empties the mount's cache */
    for (unsigned i = 0; i < DIRS; i++) {
        stat_path(paths[i]);
        uint64_t requests = network_requests();
        for (unsigned file = 0; file < FILES; file++)
            stat_path(path_of(paths[i], file));
        if (i == DIRS - 1)
            expect_requests("a second walk of a directory", requests, FILES / 2);
    }
    write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_MODE, .mode = NEW_MODE}, "g/5");
    if (stat_path("g/5").mode != (S_IFREG | NEW_MODE))
        run_fail(VIOLATION_ATTRS, "a prefetched file has kept its old mode");
    show_tree_sizes(true);
}

/* --- fetching again after a recall --- */

static void expect_missing(const char *path)
{
    struct vfs_file *file;
    CHECK(vfs_open(&sim.mount->vfs, path, O_PATH, &file) == -ENOENT);
}

static void set_cells(const char *key, unsigned count)
{
    static const char value[CHANGES * CELL_BYTES];
    write_key((struct kv_request){KV_OP_SET, .value = bytes_make(value, count * CELL_BYTES)}, key);
}

/* The stats after the last change need no request. */
static void stat_after_changes(const char *dir, bool creates)
{
    uint64_t requests = 0;
    set_cells(path_of(dir, 0), 0);
    for (unsigned size = 1; size <= CHANGES; size++) {
        unsigned file = creates ? size : 0;
        if (creates)
            expect_missing(path_of(dir, file));
        else
            stat_path(path_of(dir, file));
        fiber_sleep(IDLE_US);
        set_cells(path_of(dir, file), size);
        fiber_sleep(REPLY_US);
        requests = network_requests();
        if (stat_path(path_of(dir, file)).size != size * CELL_BYTES)
            run_fail(VIOLATION_ATTRS, "a stat of %s misses the last change", path_of(dir, file));
    }
    expect_requests("a stat after a change", requests, 0);
}

/* --- the run --- */

static void run_scripts(void *user)
{
    (void)user;
    list_unchanged_dir("a");
    remove_files_during_listing("b", false);
    remove_files_during_listing("c", true);
    change_modes_during_listing("d");
    walk_after_eviction();
    stat_after_changes("h", false);
    stat_after_changes("i", true);
    run_exit();
}

static void on_step(void) {}

void prefetch_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    struct host *server = sim.server = host_start_server(disk_sim_new(mount_run.options.seed));
    sim.writer = host_start_client('K', server);
    sim.mount = host_start_mount('A', server, is_privileged, false);
    sim.mount->vfs.has_short_readdirs = true;
    fiber_set_stalls(STALL_US, NULL);
    fiber_start(sim.mount, "A0", run_scripts, NULL)->is_program = true;
    fiber_sleep(DEADLOCK_US);
    run_fail(VIOLATION_DEADLOCK, "the scripts have not ended");
}
