/* mount_history.h knows only four names, so this workload has its own history. A name has one writer at a time. A call
 * may see the state after the last change that had returned when the call began, or any later one.
 */
#include "tests/sim/mount/mount_trees.h"

#include "fsd/cache/meta_cache_internal.h"
#include "fsd/cache/prefetch.h"
#include "kvcore/base/varint.h"
#include "kvcore/engine/engine.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"
#include "tests/support/disk_sim.h"

WRAP(prefetch_on_reply);
WRAP(prefetch_tree_take_unused);
WRAP(meta_cache_serve_xattrs);
WRAP(leases_recall_inode);
WRAP(leases_return);
WRAP(store_reap);

static const char *const dir_paths[] = {"", "/a", "/a/b", "/a/b/c", "/d", "/d/e", "/f"};

enum {
    DIRS = sizeof dir_paths / sizeof *dir_paths,
    DIR_FILES = 5,
    FILES = DIRS * DIR_FILES,
    MOUNTS = 2,
    ROUNDS = 5,
    WALKS = 2,        /* of each walker in a round */
    CHANGES_MAX = 12, /* likewise of each writer */
    STATES_MAX = 2 + (MOUNTS + 2) * CHANGES_MAX,
    PAUSE_EVENTS_MAX = 16,
    STALL_US = 3000,
    IDLE_US = 100000,
    DEADLOCK_US = 60000000,
    FEW_LEASES = 2 * FILES,
    RETURN_US = 10000000, /* by then, a mount has returned its unused leases */
    ACL_USERS = 3,        /* few, so that files share their ACLs */
    ACL_HEADER_BYTES = 4,
    ACL_ENTRY_BYTES = 8,
    ACL_BYTES = ACL_HEADER_BYTES + 5 * ACL_ENTRY_BYTES,
    ACL_USER_AT = ACL_HEADER_BYTES + ACL_ENTRY_BYTES + 4, /* the id in the second entry */
    SET_MODE = 0644,
    CREATE_MODE = 0600, /* of vfs_open */
};

/* A file is smaller than a page, so a read never mixes two values. */
struct file_state {
    bool exists;
    unsigned mode, cells;
    char value;
    unsigned acl_user; /* the user that the ACL names, or 0 without an ACL */
};

struct file_history {
    struct file_state states[STATES_MAX];
    unsigned begun, returned; /* indexes in `states`; they differ during a change */
    const struct host *writers[STATES_MAX];
};

enum aspect { ASPECT_NAME, ASPECT_MODE, ASPECT_SIZE, ASPECT_DATA, ASPECT_ACL };

static struct {
    struct host *server, *clients[2], *mounts[MOUNTS];
    struct file_history files[FILES];
    unsigned round, busy;
    bool has_returned; /* a mount has returned leases in this round */
    bool is_expiring;  /* the tree is expiring, and its files are not freed yet */
    bool has_expired;  /* the request for that has returned */
    uint64_t top_id;   /* of that tree, once it has been recalled */
} sim;

/* --- events --- */

size_t __wrap_prefetch_tree_take_unused(struct prefetch *prefetch, struct kv_ref *refs, size_t max)
{
    size_t count = __real_prefetch_tree_take_unused(prefetch, refs, max);
    if (count) {
        sim.has_returned = true;
        fiber_wake(&sim.has_returned);
    }
    return count;
}

/* Freeing a file recalls its name. For a large tree that comes much later, so the mounts must not depend on it. */
size_t __wrap_store_reap(struct store *store, size_t max)
{
    return sim.is_expiring ? 0 : __real_store_reap(store, max);
}

/* --- bugs; that of a recalled listing is in mount_prefetch.c --- */

void __wrap_prefetch_on_reply(struct prefetch *prefetch, const struct prefetch_sent *sent, const struct kv_reply *reply)
{
    struct kv_reply altered = *reply;
    if (run_has_bug(BUG_EARLY_LAST_PAGE) && !reply->error && reply->is_last_page && reply->count > 1)
        altered.count--;
    __real_prefetch_on_reply(prefetch, sent, &altered);
}

int __wrap_meta_cache_serve_xattrs(struct meta_cache *cache, struct kv_xattr_digest digest,
                                   const struct kv_request *request, struct kv_reply *reply)
{
    static struct kv_xattr_digest first;
    if (run_has_bug(BUG_OLD_ACL) && !kv_xattr_digest_is_present(first))
        first = digest;
    return __real_meta_cache_serve_xattrs(cache, run_has_bug(BUG_OLD_ACL) ? first : digest, request, reply);
}

void __wrap_leases_recall_inode(struct leases *leases, uint64_t id, enum kv_invalidation_kind kind)
{
    if (!sim.top_id)
        sim.top_id = id;
    if (!run_has_bug(BUG_SHALLOW_EXPIRY) || id == sim.top_id)
        __real_leases_recall_inode(leases, id, kind);
}

static void ignore_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *change, uint64_t seq)
{
    (void)user, (void)holder, (void)change, (void)seq;
}

void __wrap_leases_return(struct leases *leases, const struct lease_holder *holder, const struct kv_invalidation *item)
{
    leases_recall_fn *on_recall = leases->on_recall;
    if (run_has_bug(BUG_SILENT_RETURN))
        leases->on_recall = ignore_recall;
    __real_leases_return(leases, holder, item);
    leases->on_recall = on_recall;
}

/* --- the history --- */

/* A text of run_format does not outlast a call that blocks. */
struct path {
    char text[VFS_NAME_BYTES];
};

static struct path dir_path(unsigned dir)
{
    struct path path;
    snprintf(path.text, sizeof path.text, "t%u%s", sim.round, dir_paths[dir]);
    return path;
}

static struct path file_path(unsigned file)
{
    struct path path;
    snprintf(path.text, sizeof path.text, "t%u%s/%u", sim.round, dir_paths[file / DIR_FILES], file % DIR_FILES);
    return path;
}

static bool matches(struct file_state state, struct file_state seen, enum aspect aspect)
{
    if (state.exists != seen.exists)
        return false;
    if (aspect == ASPECT_NAME)
        return true;
    if (aspect == ASPECT_MODE)
        return state.mode == seen.mode;
    if (aspect == ASPECT_ACL)
        return state.acl_user == seen.acl_user;
    return state.cells == seen.cells && (aspect == ASPECT_SIZE || !seen.cells || state.value == seen.value);
}

/* Returns whether a read on Linux 7.3 has got a newer value with the size of an older one (mount-limits.md). */
static bool is_cut(const struct file_history *history, unsigned oldest, struct file_state seen)
{
    bool has_old_size = false;
    for (unsigned i = oldest; i <= history->begun; i++) {
        const struct file_state state = history->states[i];
        if (has_old_size && state.cells > seen.cells && state.value == seen.value)
            return fiber_self()->host->vfs.kernel >= LINUX_7_3;
        has_old_size = state.exists && (has_old_size || matches(state, seen, ASPECT_SIZE));
    }
    return false;
}

/* `oldest` is the file's `returned` at the start of the call. */
static void check(unsigned file, unsigned oldest, struct file_state seen, enum aspect aspect, enum mount_violation kind)
{
    const struct file_history *history = &sim.files[file];
    mount_run.result->calls++;
    for (unsigned i = oldest; i <= history->begun; i++)
        if (matches(history->states[i], seen, aspect))
            return;
    run_fail(kind,
             "%c sees %s with exists=%d mode=%o cells=%u value=%c acl=%u, which is in none of its states %u to %u",
             fiber_self()->host->name, file_path(file).text, seen.exists, seen.mode, seen.cells,
             seen.value ? seen.value : '-', seen.acl_user, oldest, history->begun);
}

static void expect_success(int rc, const char *call, const char *path)
{
    if (rc < 0)
        run_fail(VIOLATION_ERROR, "%s of %s on %c fails: %s", call, path, fiber_self()->host->name, text_of_error(rc));
}

/* --- walkers --- */

static void check_acl(unsigned file, unsigned oldest, struct vfs_inode *inode)
{
    char acl[ACL_BYTES];
    int rc = vfs_getxattr(inode, ACL_ACCESS, acl, sizeof acl);
    expect_success(rc == -ENODATA ? 0 : rc, "getxattr", file_path(file).text);
    const struct file_state seen = {true, .acl_user = rc == ACL_BYTES ? get_u32(acl + ACL_USER_AT) : 0};
    if (rc >= 0 || rc == -ENODATA)
        check(file, oldest, seen, ASPECT_ACL, VIOLATION_ATTRS);
}

static void visit_file(unsigned file, bool reads)
{
    const struct path path = file_path(file);
    unsigned oldest = sim.files[file].returned;
    struct vfs_file *opened;
    struct fuse_attr attr;
    struct cells cells = {.wanted = PAGE_CELLS};
    TRACE("visit %s", path.text);
    int rc = vfs_open(&fiber_self()->host->vfs, path.text, reads ? O_RDONLY : O_PATH, &opened);
    expect_success(rc == -ENOENT ? 0 : rc, "open", path.text);
    check(file, oldest, (struct file_state){.exists = rc == 0}, ASPECT_NAME, VIOLATION_NAME);
    if (rc < 0)
        return;
    rc = vfs_stat(opened->inode, false, &attr);
    expect_success(rc, "fstat", path.text);
    struct file_state seen = {true, attr.mode & 0777, .cells = (unsigned)(attr.size / CELL_BYTES)};
    if (rc == 0) {
        check(file, oldest, seen, ASPECT_MODE, VIOLATION_ATTRS);
        check(file, oldest, seen, ASPECT_SIZE, VIOLATION_ATTRS);
    }
    check_acl(file, oldest, opened->inode);
    if (reads) {
        unsigned oldest_at_read = sim.files[file].returned;
        rc = vfs_read(opened, &cells);
        /* The documented exception: a read may fail on a host that also changes the file. */
        bool is_exception = false;
        for (unsigned i = 1; rc == -EINTR && i <= sim.files[file].begun; i++)
            is_exception |= sim.files[file].writers[i] == fiber_self()->host;
        expect_success(is_exception ? 0 : rc, "read", path.text);
        seen.cells = cells.count;
        seen.value = cells.data[0];
        bool may_be_cut = is_cut(&sim.files[file], oldest_at_read, seen);
        if (rc == 0)
            check(file, oldest, seen, ASPECT_DATA, may_be_cut ? VIOLATION_CUT : VIOLATION_DATA);
    }
    vfs_close(opened);
}

static void list_dir(unsigned dir)
{
    const struct path path = dir_path(dir);
    unsigned oldest[DIR_FILES];
    struct vfs_file *opened;
    struct vfs_listing listing;
    for (unsigned i = 0; i < DIR_FILES; i++)
        oldest[i] = sim.files[dir * DIR_FILES + i].returned;
    TRACE("list %s", path.text);
    int rc = vfs_open(&fiber_self()->host->vfs, path.text, O_RDONLY, &opened);
    expect_success(rc, "open", path.text);
    if (rc < 0)
        return;
    rc = vfs_list(opened, UINT_MAX, &listing);
    expect_success(rc, "getdents", path.text);
    vfs_close(opened);
    for (unsigned i = 0; rc == 0 && i < DIR_FILES; i++) {
        struct file_state seen = {0};
        for (unsigned entry = 0; entry < listing.count; entry++)
            seen.exists |= listing.entries[entry].name[0] == (char)('0' + i);
        check(dir * DIR_FILES + i, oldest[i], seen, ASPECT_NAME, VIOLATION_LISTING);
    }
}

static void visit_dir(unsigned dir, bool lists, bool reads)
{
    if (lists)
        list_dir(dir);
    for (unsigned i = 0; i < DIR_FILES; i++) {
        visit_file(dir * DIR_FILES + i, reads);
        fiber_count_event(); /* so that writers resume in the middle of a walk */
    }
}

/* Like tar(1), find(1), or a program that knows its paths. */
static void walk(void)
{
    bool lists = !run_one_in(4), reads = !run_one_in(4);
    for (unsigned i = 0, first = run_below(DIRS); i < DIRS; i++)
        visit_dir((first + i) % DIRS, lists, reads);
}

static void run_walker(void)
{
    for (unsigned i = 0; i < WALKS; i++) {
        walk();
        if (run_one_in(2)) /* the next walk shows what the mount has kept */
            vfs_drop_caches(&fiber_self()->host->vfs);
    }
}

/* --- writers --- */

static void send_request(const char *path, struct kv_request request)
{
    request.inode = kv_ref_key(bytes_of(path));
    request.uid = request.gid = PROGRAM_UID;
    expect_success(host_call(fiber_self()->host, &request), kv_op_info(request.op)->name, path);
}

/* Returns an ACL that agrees with the file's mode, in the format of acl.h. */
static struct bytes encode_acl(struct file_state state, char acl[ACL_BYTES])
{
    enum { VERSION = 2, USER_OBJ = 0x01, USER = 0x02, GROUP_OBJ = 0x04, MASK = 0x10, OTHER = 0x20 };
    const uint32_t entries[][3] = {{USER_OBJ, state.mode >> 6 & 7, UINT32_MAX},
                                   {USER, S_IROTH, state.acl_user},
                                   {GROUP_OBJ, 0, UINT32_MAX},
                                   {MASK, state.mode >> 3 & 7, UINT32_MAX},
                                   {OTHER, state.mode & 7, UINT32_MAX}};
    put_u32(acl, VERSION);
    for (size_t i = 0; i < sizeof entries / sizeof *entries; i++) {
        put_u32(acl + ACL_HEADER_BYTES + i * ACL_ENTRY_BYTES, entries[i][0] | entries[i][1] << 16);
        put_u32(acl + ACL_HEADER_BYTES + i * ACL_ENTRY_BYTES + 4, entries[i][2]);
    }
    return bytes_make(acl, ACL_BYTES);
}

static void store_acl(const char *path, struct file_state state)
{
    char acl[ACL_BYTES];
    struct kv_request request = {KV_OP_REMOVEXATTR, .name = bytes_of(ACL_ACCESS)};
    if (state.acl_user) {
        request.op = KV_OP_SETXATTR;
        request.value = encode_acl(state, acl);
    }
    send_request(path, request);
}

static void store_state(const char *path, struct file_state old, struct file_state state)
{
    char value[VFS_PAGE_BYTES];
    const struct bytes data = bytes_make(memset(value, state.value, sizeof value), state.cells * CELL_BYTES);
    if (!state.exists)
        send_request(path, (struct kv_request){.op = KV_OP_UNLINK});
    else if (old.exists && old.acl_user != state.acl_user)
        store_acl(path, state);
    else if (old.exists && old.mode != state.mode)
        send_request(path, (struct kv_request){KV_OP_SETATTR, KV_OPT_MODE, .mode = state.mode});
    else
        send_request(path, (struct kv_request){KV_OP_SET, KV_OPT_UID | KV_OPT_GID, .value = data});
}

static void write_state(const char *path, struct file_state old, struct file_state state)
{
    char acl[ACL_BYTES];
    struct vfs *vfs = &fiber_self()->host->vfs;
    struct vfs_file *file = NULL;
    if (!state.exists) {
        expect_success(vfs_unlink(vfs, path), "unlink", path);
        return;
    }
    expect_success(vfs_open(vfs, path, O_RDWR | O_CREAT, &file), "open", path);
    bool changes_acl = file && old.acl_user != state.acl_user;
    if (changes_acl && state.acl_user)
        expect_success(vfs_setxattr(file->inode, ACL_ACCESS, encode_acl(state, acl)), "setxattr", path);
    else if (changes_acl)
        expect_success(vfs_removexattr(file->inode, ACL_ACCESS), "removexattr", path);
    else if (file && state.cells)
        expect_success(vfs_write(file, 0, state.cells, state.value), "write", path);
    expect_success(vfs_close(file), "close", path);
}

static char next_value(void)
{
    static unsigned count;
    return (char)('a' + count++ % 26);
}

static struct file_state new_file(void)
{
    return (struct file_state){true, SET_MODE, 1 + run_below(PAGE_CELLS - 1), next_value(), 0};
}

/* A mount keeps the size, so that each of its changes is one write to the store. */
static struct file_state choose_state(struct file_state state, bool is_client)
{
    if (!state.exists)
        return is_client ? new_file() : (struct file_state){true, .mode = CREATE_MODE};
    if (run_one_in(3))
        return (struct file_state){0};
    if (run_one_in(3)) {
        state.acl_user = (state.acl_user + 1 + run_below(ACL_USERS)) % (1 + ACL_USERS);
        return state;
    }
    if (is_client && run_one_in(3)) {
        state.mode ^= S_IXGRP;
        return state;
    }
    state.value = next_value();
    if (is_client)
        state.cells = new_file().cells;
    return state;
}

static void run_writer(void)
{
    const struct host *host = fiber_self()->host;
    for (unsigned left = run_below(CHANGES_MAX + 1); left; left--) {
        fiber_await_events(run_below(PAUSE_EVENTS_MAX), run_below(STALL_US));
        unsigned file = run_below(run_one_in(2) ? FILES : 2 * DIR_FILES);
        struct file_history *history = &sim.files[file];
        if (history->begun != history->returned)
            continue;
        const struct path path = file_path(file);
        const struct file_state old = history->states[history->begun], state = choose_state(old, host->client);
        history->states[++history->begun] = state;
        history->writers[history->begun] = host;
        TRACE("change %s to state %u", path.text, history->begun);
        if (host->client)
            store_state(path.text, old, state);
        else
            write_state(path.text, old, state);
        history->returned++;
        TRACE("the change of %s returns", path.text);
    }
}

/* --- the run --- */

static void create_tree(void)
{
    for (unsigned dir = 0; dir < DIRS; dir++)
        send_request(dir_path(dir).text, (struct kv_request){KV_OP_MKDIR, .options = KV_OPT_UID | KV_OPT_GID});
    for (unsigned file = 0; file < FILES; file++) {
        sim.files[file] = (struct file_history){0};
        if (sim.round > 0 && run_one_in(4))
            continue; /* a writer may create it */
        sim.files[file].states[0] = new_file();
        store_state(file_path(file).text, (struct file_state){0}, sim.files[file].states[0]);
        sim.files[file].states[0].acl_user = run_below(1 + ACL_USERS);
        if (sim.files[file].states[0].acl_user)
            store_acl(file_path(file).text, sim.files[file].states[0]);
    }
}

static void walk_everything(void)
{
    for (unsigned dir = 0; dir < DIRS; dir++)
        visit_dir(dir, true, true);
}

static void expect_prefetch(void)
{
    visit_dir(0, true, true);
    fiber_sleep(IDLE_US);
    uint64_t requests = network_requests();
    walk_everything();
    if (network_requests() > requests + 2 * ACL_USERS) /* each new ACL takes two */
        run_fail(VIOLATION_UNCACHED, "the rest of a tree sends %" PRIu64 " requests", network_requests() - requests);
}

/* Uses so much of the tree that the mount fetches the rest. */
static void start_walk(void) { visit_dir(0, true, run_one_in(4)); }

/* The tree may be too small or too cold for a walk, so the return may not come. */
static void await_return(void)
{
    sim.has_returned = false;
    fiber_wait(&sim.has_returned, "the return of leases", RETURN_US);
    if (run_one_in(2))
        fiber_sleep(run_below(2 * STALL_US));
}

static void look_up_in_open_dir(void)
{
    unsigned dir = run_below(DIRS);
    struct vfs_file *opened, *found;
    if (vfs_open(&fiber_self()->host->vfs, dir_path(dir).text, O_PATH, &opened) < 0)
        return; /* the tree has expired already */

    /* The last pass starts after the expiry has returned. */
    for (bool is_last = false; !is_last; fiber_sleep(run_below(IDLE_US))) {
        is_last = sim.has_expired;
        for (unsigned i = 0; i < DIR_FILES; i++) {
            unsigned file = dir * DIR_FILES + i, oldest = sim.files[file].returned;
            int rc = vfs_open_path_at(opened->inode, (char[]){(char)('0' + i), 0}, &found);
            expect_success(rc == -ENOENT || rc == -ESTALE ? 0 : rc, "openat", file_path(file).text);
            check(file, oldest, (struct file_state){.exists = rc == 0}, ASPECT_NAME, VIOLATION_NAME);
            vfs_close(rc == 0 ? found : NULL);
        }
    }
    vfs_close(opened);
}

static void expire_tree(void)
{
    fiber_sleep(run_below(IDLE_US));
    for (unsigned file = 0; file < FILES; file++)
        sim.files[file].states[++sim.files[file].begun] = (struct file_state){0};
    TRACE("expire %s", dir_path(0).text);
    send_request(dir_path(0).text, (struct kv_request){KV_OP_EXPIRE, .ttl_ms = 0});
    for (unsigned file = 0; file < FILES; file++)
        sim.files[file].returned++;
    sim.has_expired = true;
    TRACE("the expiry returns");
}

static void cut_connection(void)
{
    fiber_await_events(run_below(2 * FILES), IDLE_US);
    network_cut(fiber_self()->host);
}

struct task {
    void (*run)(void);
};

static void run_task(void *user)
{
    const struct task *task = user;
    task->run();
    if (--sim.busy == 0)
        fiber_wake(&sim.busy);
}

static void start_task(struct host *host, void (*run)(void))
{
    struct task *task = run_alloc(sizeof *task);
    task->run = run;
    struct fiber *fiber = fiber_start(host, run_format("%c%u", host->name, ++sim.busy), run_task, task);
    fiber->uid = PROGRAM_UID;
    fiber->is_program = !host->client;
}

static void await_tasks(void)
{
    fiber_wait(&sim.busy, "the programs", DEADLOCK_US);
    if (!sim.busy)
        return;
    fiber_trace_blocked();
    run_fail(VIOLATION_DEADLOCK, "a round has not ended within %d s", DEADLOCK_US / 1000000);
    run_exit();
}

static void start_programs(void)
{
    size_t *leases_max = &sim.server->engine->coherence.leases.max;
    *leases_max = run_one_in(8) ? sim.server->engine->coherence.leases.count + FEW_LEASES : LEASES_DEFAULT;
    fiber_set_stalls(STALL_US, NULL);
    for (unsigned i = 0; i < MOUNTS; i++) {
        start_task(sim.clients[i], run_writer);
        start_task(sim.mounts[i], run_walker);
        if (run_one_in(2))
            start_task(sim.mounts[i], run_one_in(2) ? run_walker : run_writer);
        if (run_one_in(10))
            start_task(sim.mounts[i], cut_connection);
    }
}

static void run_expiry(void)
{
    sim.is_expiring = true;
    sim.has_expired = false;
    sim.top_id = 0;
    fiber_set_stalls(STALL_US, NULL);
    start_task(sim.clients[0], expire_tree);
    for (unsigned i = 0; i < 2 * MOUNTS; i++)
        start_task(sim.mounts[i % MOUNTS], look_up_in_open_dir);
    await_tasks();
    fiber_set_stalls(0, NULL);
    sim.is_expiring = false;
}

static void on_step(void) {}

void trees_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    sim.server = host_start_server(disk_sim_new(mount_run.options.seed));
    for (unsigned i = 0; i < MOUNTS; i++) {
        sim.clients[i] = host_start_client((char)('K' + i), sim.server);
        sim.mounts[i] = host_start_mount((char)('A' + i), sim.server, is_privileged, false);
        sim.mounts[i]->vfs.has_short_readdirs = run_one_in(3);
    }
    for (sim.round = 0; sim.round < ROUNDS; sim.round++) {
        TRACE("--- round %u ---", sim.round);
        start_task(sim.clients[0], create_tree);
        await_tasks();
        if (sim.round > 0 && run_one_in(3)) {
            for (unsigned i = 0; i < MOUNTS; i++)
                start_task(sim.mounts[i], start_walk);
            await_tasks();
            await_return();
        }
        if (sim.round == 0)
            start_task(sim.mounts[0], expect_prefetch);
        else
            start_programs();
        await_tasks();
        fiber_set_stalls(0, NULL);
        fiber_sleep(IDLE_US);
        for (unsigned i = 0; i < MOUNTS; i++)
            start_task(sim.mounts[i], walk_everything);
        await_tasks();
        run_expiry();
    }
}
