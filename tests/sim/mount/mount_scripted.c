#include "tests/sim/mount/mount_scripted.h"

#include "fsd/request/call.h"
#include "tests/sim/mount/mount_hosts.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/support/disk_sim.h"

WRAP(fs_await_kernel_briefly);

enum { POLL_US = 50, STALL_US = 200000, WRITE_US_MAX = 100000, DEADLOCK_US = 10000000, DOTS = 2 };
enum { RECLAIMS = 32 }; /* each evicts half of the unused dentries */
enum { RENEWAL_US = 1000000, PREEMPTED_US = 50000, PROMPT_WRITE_US = 10000 };
enum { LIMITED_READ_US = 25000 }; /* includes the refresh of an open file */

struct lister {
    const char *path;
    unsigned calls_max;
    bool stalls_at_end; /* otherwise at its first reply */
    bool is_stalled, is_done;
    struct vfs_listing listing;
};

/* A thread that makes one call on a file, and then sleeps. */
struct file_call {
    struct vfs_file *file;
    struct cells cells;
    bool is_done;
};

static struct {
    struct host *mount, *buffering_mount, *writer;
    struct lister *starting;
    bool hides_listers;
    uint64_t locked_dir; /* if set, the next write that waits gets a dentry notification for this directory */
} sim;

static void write_key(struct kv_request request, const char *key)
{
    request.inode = kv_ref_key(bytes_of(key));
    CHECK(host_call(sim.writer, &request) == 0);
}

static struct vfs_file *open_path(const char *path, int flags)
{
    struct vfs_file *file;
    CHECK(vfs_open(&sim.mount->vfs, path, flags, &file) == 0);
    mount_run.result->calls++;
    return file;
}

/* Polls, so that the thread stays runnable like a preempted one. */
static void await_flag(const bool *flag, bool value)
{
    while (*flag != value)
        fiber_sleep(POLL_US);
}

static void stall_lister(uint64_t offset)
{
    struct lister *lister = sim.starting;
    if (lister->stalls_at_end && !offset)
        return;
    fiber_self()->on_readdir_reply = NULL;
    lister->is_stalled = true;
    await_flag(&lister->is_stalled, false);
    if (lister->stalls_at_end && !offset)
        fiber_self()->on_readdir_reply = stall_lister;
}

static void run_lister(void *user)
{
    struct lister *lister = user;
    CHECK(vfs_list(open_path(lister->path, O_RDONLY), lister->calls_max, &lister->listing) == 0);
    lister->is_done = true;
    for (;;)
        fiber_wait(lister, "the end of the run", FIBER_FOREVER);
}

/* Returns once the thread has stalled or ended, or kvfs keeps it waiting. */
static void start_lister(struct lister *lister, const char *name)
{
    struct fiber *fiber = fiber_start(sim.mount, name, run_lister, lister);
    fiber->is_program = true;
    fiber->on_readdir_reply = stall_lister;
    fiber->is_hidden = sim.hides_listers;
    sim.starting = lister;
    for (uint64_t end_us = fiber_now_us() + STALL_US;
         !lister->is_stalled && !lister->is_done && fiber_now_us() < end_us;)
        fiber_sleep(POLL_US);
}

static void finish_lister(struct lister *lister)
{
    while (!lister->is_done) {
        lister->is_stalled = false;
        fiber_sleep(POLL_US);
    }
}

static void remove_old_name(const char *path)
{
    const struct kv_request move = {KV_OP_RENAME, .target = kv_ref_key(bytes_of(run_format("%s-old", path)))};
    write_key(move, run_format("%s/old", path));
}

static void expect_empty(struct lister *lister)
{
    finish_lister(lister);
    if (lister->listing.count != DOTS)
        run_fail(VIOLATION_LISTING, "a listing of %s shows a name that was removed before it started", lister->path);
}

/* A new listing resets the kernel's cache. One stalled thread then adds a removed name, and another ends. */
static void list_beside_stalled_threads(const char *path, bool ends_first)
{
    struct lister page = {path, .calls_max = 1}, newer = {path, .calls_max = UINT_MAX};
    struct lister first = {path, UINT_MAX, .stalls_at_end = true}, second = first;
    write_key((struct kv_request){.op = KV_OP_SET}, run_format("%s/old", path));
    start_lister(&page, "A1");
    start_lister(&first, "A2");
    start_lister(&second, "A3");
    finish_lister(ends_first ? &first : &second);
    remove_old_name(path);
    start_lister(&newer, "A4");
    finish_lister(&page);
    finish_lister(ends_first ? &second : &first);
    expect_empty(&newer);
}

/* Likewise, but the thread that ends gets its empty reply after another has completed the cache. */
static void list_beside_late_completer(const char *path)
{
    struct lister page = {path, .calls_max = 1}, late = {path, .calls_max = UINT_MAX}, first = late, newer = late;
    write_key((struct kv_request){.op = KV_OP_SET}, run_format("%s/old", path));
    start_lister(&page, "A1");
    start_lister(&late, "A2");
    start_lister(&first, "A3");
    finish_lister(&first);
    fiber_sleep(RENEWAL_US); /* a renewal notices that this thread has applied its reply */
    sim.starting = &late;
    late.stalls_at_end = true;
    late.is_stalled = false;
    await_flag(&late.is_stalled, true);
    remove_old_name(path);
    start_lister(&newer, "A4");
    finish_lister(&page);
    finish_lister(&late);
    expect_empty(&newer);
}

/* The file's inode is created, changed and evicted before a stalled thread applies its entry in a listing. */
static void evict_beside_stalled_lister(void)
{
    struct lister page = {"h", .calls_max = 1};
    struct fuse_attr attr;
    write_key((struct kv_request){.op = KV_OP_SET}, "h/file");
    start_lister(&page, "A1");
    CHECK(vfs_close(open_path("h/file", O_PATH)) == 0);
    write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_MODE, .mode = S_IRWXU}, "h/file");
    for (unsigned i = 0; i < RECLAIMS; i++)
        vfs_reclaim(&sim.mount->vfs);
    finish_lister(&page);
    fiber_sleep(STALL_US);
    if (vfs_stat(open_path("h/file", O_PATH)->inode, false, &attr) < 0 || attr.mode != (S_IFREG | S_IRWXU))
        run_fail(VIOLATION_ATTRS, "a listing has restored the old mode of an evicted inode");
}

static void end_call(struct file_call *call)
{
    call->is_done = true;
    for (;;)
        fiber_wait(call, "the end of the run", FIBER_FOREVER);
}

static void run_reader(void *user)
{
    struct file_call *call = user;
    CHECK(vfs_read(call->file, &call->cells) == 0);
    end_call(call);
}

static void run_second_write(void *user)
{
    struct file_call *call = user;
    CHECK(vfs_write(call->file, 1, 1, 'B') == 0);
    end_call(call);
}

static struct fiber *start_call(const char *name, void (*run)(void *user), struct file_call *call)
{
    struct fiber *fiber = fiber_start(sim.mount, name, run, call);
    fiber->is_program = true;
    return fiber;
}

static void expect_no_nulls(const struct file_call *read)
{
    CHECK(read->cells.count > 0);
    if (memchr(read->cells.data, 0, read->cells.count))
        run_fail(VIOLATION_NULLS, "a write has raised the size before a reader had copied its page");
}

/* A write unlocks its cached page, and the kernel evicts it. A reader then locks a new page, and is preempted. */
static void write_beside_stalled_reader(const char *path, bool hides_reader)
{
    write_key((struct kv_request){.op = KV_OP_SET}, path);
    struct file_call write = {.file = open_path(path, O_RDWR)};
    struct file_call read = {open_path(path, O_RDONLY), .cells.wanted = PAGE_CELLS};
    CHECK(vfs_write(write.file, 0, 1, 'A') == 0 && vfs_read(write.file, &(struct cells){.wanted = PAGE_CELLS}) == 0);
    struct fiber *writer = start_call("A1", run_second_write, &write);
    writer->stalls_request = true;
    fiber_sleep(PREEMPTED_US);
    vfs_invalidate_pages(read.file->inode, 0, 0);
    struct fiber *reader = start_call("A2", run_reader, &read);
    reader->stalls_read = true;
    reader->is_hidden = hides_reader;
    await_flag(&reader->is_reading, true);
    fiber_sleep(PREEMPTED_US);
    writer->stalls_request = false;
    fiber_sleep(hides_reader ? PROMPT_WRITE_US : PREEMPTED_US);
    reader->stalls_read = false;
    await_flag(&read.is_done, true);
    await_flag(&write.is_done, true);
    expect_no_nulls(&read);
}

static void run_two_writes(void *user)
{
    struct file_call *call = user;
    CHECK(vfs_write(call->file, 1, 1, 'B') == 0 && vfs_write(call->file, 2, 1, 'C') == 0);
    end_call(call);
}

/* A reader is preempted with an unlocked page. The first write drops that page, and the second fills another. */
static void write_beside_copying_reader(const char *path)
{
    write_key((struct kv_request){.op = KV_OP_SET}, path);
    struct file_call write = {.file = open_path(path, O_WRONLY)};
    struct file_call read = {open_path(path, O_RDONLY), .cells.wanted = PAGE_CELLS};
    CHECK(vfs_write(write.file, 0, 1, 'A') == 0);
    struct fiber *reader = start_call("A4", run_reader, &read);
    reader->stalls_read = reader->stalls_copy = true;
    await_flag(&reader->is_reading, true);
    reader->stalls_read = false;
    fiber_sleep(PREEMPTED_US);
    start_call("A5", run_two_writes, &write);
    fiber_sleep(PREEMPTED_US);
    reader->stalls_copy = false;
    await_flag(&read.is_done, true);
    await_flag(&write.is_done, true);
    expect_no_nulls(&read);
}

/* The reader sleeps between its reads, like tail -f. This time the write itself keeps the page locked. */
static void write_beside_sleeping_reader(const char *path)
{
    write_key((struct kv_request){.op = KV_OP_SET}, path);
    struct vfs_file *file = open_path(path, O_WRONLY);
    struct file_call read = {open_path(path, O_RDONLY), .cells.wanted = PAGE_CELLS};
    CHECK(vfs_write(file, 0, 1, 'A') == 0);
    start_call("A3", run_reader, &read);
    await_flag(&read.is_done, true);
    vfs_invalidate_pages(file->inode, 0, 0);
    uint64_t start_us = fiber_now_us();
    CHECK(vfs_write(file, 1, 1, 'B') == 0);
    if (fiber_now_us() - start_us > PROMPT_WRITE_US)
        run_fail(VIOLATION_STALL, "a write has waited for a reader that sleeps");
}

bool __wrap_fs_await_kernel_briefly(struct fs_call *call)
{
    if (sim.locked_dir)
        CHECK(notifier_entry(call->fs->notifier, id_of_ino(sim.locked_dir), bytes_of("other")));
    sim.locked_dir = 0;
    if (!run_has_bug(BUG_STUCK_NOTIFIER))
        return __real_fs_await_kernel_briefly(call);
    fs_await_kernel(call, false);
    fs_set_deadline(call, 0);
    return true;
}

/* The directory stays locked as by a rename that waits for the file. The notifier blocks during the first write, and is
 * blocked already at the second. */
static void write_in_locked_dir(void)
{
    write_key((struct kv_request){.op = KV_OP_SET}, "w/file");
    struct vfs_inode *dir = open_path("w", O_RDONLY)->inode;
    struct vfs_file *reader = open_path("w/file", O_RDONLY), *writer = open_path("w/file", O_WRONLY | O_APPEND);
    struct cells cells = {.wanted = PAGE_CELLS};
    CHECK(vfs_write(writer, 0, 1, 'A') == 0 && vfs_read(reader, &cells) == 0);
    fiber_lock(&dir->lock, "the directory's lock");
    sim.locked_dir = dir->nodeid;
    for (unsigned size = 2; size <= 3; size++) {
        uint64_t start_us = fiber_now_us();
        CHECK(vfs_write(writer, 0, 1, 'B') == 0 && !sim.locked_dir);
        if (fiber_now_us() - start_us > WRITE_US_MAX)
            run_fail(VIOLATION_STALL, "a write has waited for a blocked notifier");
        cells = (struct cells){.wanted = PAGE_CELLS};
        if (vfs_read(reader, &cells) < 0 || cells.count != size || cells.data[size - 1] != 'B')
            run_fail(VIOLATION_DATA, "a read misses a write that did not wait for the notifier");
    }
    fiber_unlock(&dir->lock);
}

static void run_truncation(void *user)
{
    struct file_call *call = user;
    CHECK(vfs_setattr(call->file, (struct fuse_setattr_in){.valid = FATTR_SIZE | FATTR_FH}) == 0);
    end_call(call);
}

/* The mount has buffered a truncation, whose thread is preempted before it lowers the kernel's size. */
static void read_beside_buffered_truncation(const char *path)
{
    write_key((struct kv_request){.op = KV_OP_SET}, path);
    struct file_call truncation = {.file = open_path(path, O_WRONLY)};
    struct file_call read = {open_path(path, O_RDONLY), .cells.wanted = PAGE_CELLS};
    CHECK(vfs_write(truncation.file, 0, 1, 'A') == 0);
    CHECK(vfs_read(read.file, &(struct cells){.wanted = PAGE_CELLS}) == 0);
    vfs_invalidate_pages(read.file->inode, 0, 0);
    struct fiber *truncator = start_call("B1", run_truncation, &truncation);
    truncator->stalls_setattr = true;
    fiber_sleep(PREEMPTED_US);
    start_call("B2", run_reader, &read);
    fiber_sleep(PREEMPTED_US);
    truncator->stalls_setattr = false;
    await_flag(&read.is_done, true);
    await_flag(&truncation.is_done, true);
    if (memchr(read.cells.data, 0, read.cells.count))
        run_fail(VIOLATION_NULLS, "a READ has ended before the kernel had applied a buffered truncation");
}

static void run_longer_set(void *user)
{
    static const char value[2 * CELL_BYTES] = {'B', [CELL_BYTES] = 'B'};
    write_key((struct kv_request){KV_OP_SET, .value = bytes_make(value, sizeof value)}, "s/file");
    end_call(user);
}

/* A reader has fetched the size, and is preempted before it looks for the page. */
static void set_beside_limited_reader(void)
{
    static const char value[CELL_BYTES] = {'A'};
    struct file_call write = {0};
    write_key((struct kv_request){KV_OP_SET, .value = bytes_make(value, sizeof value)}, "s/file");
    struct file_call read = {open_path("s/file", O_RDONLY), .cells.wanted = PAGE_CELLS};
    CHECK(vfs_read(read.file, &(struct cells){.wanted = PAGE_CELLS}) == 0);
    write_key((struct kv_request){KV_OP_SETATTR, .options = KV_OPT_MODE, .mode = S_IRWXU}, "s/file");

    struct fiber *reader = start_call("A1", run_reader, &read);
    reader->stalls_page = true;
    await_flag(&reader->is_reading, true);
    fiber_start(sim.writer, "K1", run_longer_set, &write);
    fiber_sleep(LIMITED_READ_US);
    reader->stalls_page = false;
    await_flag(&read.is_done, true);
    await_flag(&write.is_done, true);

    if (read.cells.count != 1 || read.cells.data[0] != 'A')
        run_fail(VIOLATION_TORN, "a read has got a new value that is cut to the old size");
    struct cells later = {.wanted = PAGE_CELLS};
    if (vfs_read(read.file, &later) < 0 || later.count != 2 || later.data[0] != 'B')
        run_fail(VIOLATION_DATA, "a read has got the old value after the write had returned");
}

static void run_limited_read_scripts(void *user)
{
    (void)user;
    set_beside_limited_reader();
    run_exit();
}

static void run_writeback_scripts(void *user)
{
    (void)user;
    read_beside_buffered_truncation("t/file");
    run_exit();
}

static void run_scripts(void *user)
{
    (void)user;
    list_beside_stalled_threads("d", true);
    list_beside_stalled_threads("e", false);
    list_beside_late_completer("f");
    sim.hides_listers = true;
    list_beside_late_completer("g");
    write_in_locked_dir();
    sim.mount = sim.buffering_mount;
    start_call("B0", run_writeback_scripts, NULL);
}

/* Only the mount of an embedded store lets the kernel cache a name from its first lookup. */
static void run_embedded_scripts(void *user)
{
    (void)user;
    evict_beside_stalled_lister();
    write_beside_sleeping_reader("r/followed");
    write_beside_stalled_reader("r/visible", false);
    write_beside_stalled_reader("r/hidden", true);
    write_beside_copying_reader("r/copied");
    run_exit();
}

static void on_step(void) {}

void scripted_run(void)
{
    bool is_privileged = mount_run.options.setting == SETTING_ROOT || mount_run.options.setting == SETTING_EMBEDDED;
    fiber_init(on_step);
    bool is_embedded = mount_run.options.setting >= SETTING_EMBEDDED;
    struct host *server = is_embedded ? NULL : host_start_server(disk_sim_new(mount_run.options.seed));
    sim.mount = host_start_mount('A', server, is_privileged, false);
    sim.buffering_mount = server ? host_start_mount('B', server, is_privileged, true) : NULL;
    sim.writer = host_start_client('K', server ? server : sim.mount);
    void (*run)(void *user) = is_embedded ? run_embedded_scripts : run_scripts;
    if (mount_run.options.kernel == LINUX_7_3)
        run = run_limited_read_scripts;
    fiber_start(sim.mount, "A0", run, NULL)->is_program = true;
    fiber_sleep(DEADLOCK_US);
    run_fail(VIOLATION_DEADLOCK, "the scripts have not ended");
}
