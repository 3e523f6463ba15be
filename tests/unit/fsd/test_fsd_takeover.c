/* Tests what a successor restores. A crash is a copy of the journal and of the mock kernel's state. */
#include "fsd/handover.h"
#include "fsd/keeper/keeper_mount.h"
#include "fsd/keeper/records.h"
#include "fsd/keeper/slots.h"
#include "fsd/locks/lock_release.h"
#include "fsd/restart/takeover.h"
#include "fsd/store_events.h"
#include "fsd/store_resume.h"
#include "fsd/writeback/writeback.h"
#include "tests/support/fsd_fixture.h"

#include <sys/mman.h>

enum { ID = 42, OTHER_ID = 43, OWNER = 1001, COPY_BYTES = 23 << 16 /* up to the first chunk of slots */ };

static struct journal journal;
static struct lock_release release;
static struct writeback writeback;
static struct notifier notifier;
static struct errmsg errmsg;
static struct mock_kernel {
    uint64_t pending, lookups[2];
    uint64_t completed; /* a request to which the keeper has replied */
    uint32_t opcode;
    size_t handles, notifications;
    int error;
} kernel, crashed_kernel;
static int crashed_fd, steps_left;

static int on_kernel_message(struct kernel_conn *sender, const struct iovec *parts, int count)
{
    const struct fuse_out_header *header = parts[0].iov_base;
    kernel.notifications += !header->unique;
    if (!header->unique)
        return 0;
    if (header->unique == kernel.completed)
        return -ENOENT;
    if (header->unique & 1)
        return header->unique - 1 == kernel.pending ? -EINVAL : -ENOENT;
    assert_int_equal(header->unique, kernel.pending);
    on_send(sender, parts, count);
    kernel.pending = 0;
    kernel.error = -header->error;
    if (!kernel.error && (kernel.opcode == FUSE_LOOKUP || kernel.opcode == FUSE_CREATE))
        kernel.lookups[id_of_ino(((const struct fuse_entry_out *)reply_body())->nodeid) - ID]++;
    kernel.handles += !kernel.error && (kernel.opcode == FUSE_OPEN || kernel.opcode == FUSE_CREATE);
    kernel.handles -= kernel.opcode == FUSE_RELEASE;
    return 0;
}

static void request(uint32_t opcode, uint64_t id, const void *body, size_t len)
{
    unique = (unique + 2) & ~1ull;
    *journal.message =
        (struct fuse_in_header){(uint32_t)(sizeof *journal.message + len), opcode, unique, .nodeid = ino_of_id(id)};
    memcpy(journal.message + 1, body, len);
    kernel.pending = kernel_dispatch_needs_reply(opcode) ? unique : 0;
    kernel.opcode = opcode;
    kernel_dispatch(&conn, journal.message);
}

static void start_daemon(void)
{
    begin(NULL);
    store.backend.shared = true;
    lock_release_init(&release, &loop, &(struct lock_mount){fs.backend, &fs.open_files, .dentries = &fs.dentries});
    fs.lock_release = &release;
    writeback_init(&writeback, &loop, &fs);
    conn.send = on_kernel_message;
    conn.state = KERNEL_CONN_NEW;
    attr_barrier_stop(fs.barrier); /* no worker could reach this kernel */
}

static int stop_daemon(void **state)
{
    if (store.waiting)
        deliver(&(struct kv_reply){.error = -ECANCELED});
    lock_release_close(&release);
    int rc = end(state);
    buf_close(&notifier.queue);
    journal_close(&journal);
    return rc;
}

static int begin_mount(void **state)
{
    const struct abi_init_in init = {.major = 7, .minor = 31};
    (void)state;
    kernel = (struct mock_kernel){0};
    start_daemon();
    assert_int_equal(journal_create(&journal, &errmsg), 0);
    recorder_start(&fs, &journal);
    request(FUSE_INIT, 0, &init, sizeof init);
    return 0;
}

static char image[COPY_BYTES];

static void write_image(void)
{
    crashed_fd = memfd_create("copy", MFD_CLOEXEC);
    assert_int_equal(write(crashed_fd, image, sizeof image), sizeof image);
    crashed_kernel = kernel;
}

static void crash(void)
{
    assert_int_equal(pread(journal.fd, image, sizeof image, 0), sizeof image);
    write_image();
}

static int restore(bool is_fault)
{
    uint64_t last_unique = unique;
    assert_int_equal(stop_daemon(NULL), 0);
    start_daemon();
    kernel = crashed_kernel;
    unique = last_unique;
    assert_int_equal(journal_open(&journal, crashed_fd, JOURNAL_DAEMON, &errmsg), 0);
    slots_recover(&journal, &conn, is_fault);
    return takeover_restore(&fs, &journal, &errmsg);
}

static void restart(void)
{
    crash();
    assert_int_equal(restore(false), 0);
    takeover_resume(&fs);
}

/* The notifier has no thread, so its notifications stay queued. */
static void resume_with_notifier(void)
{
    notifier = (struct notifier){
        .mutex = PTHREAD_MUTEX_INITIALIZER, .work = PTHREAD_COND_INITIALIZER, .no_epochs = true, .started = true};
    fs.notifier = &notifier;
    takeover_resume(&fs);
}

static void on_step(void *user)
{
    (void)user;
    if (--steps_left == 0)
        crash();
}

/* Runs the scenario once for each of its steps, and checks the successor of a crash at that step. */
static void crash_at_each_step(void (*prepare)(void), void (*run)(void), void (*check)(void))
{
    for (int step = 1;; step++) {
        prepare();
        steps_left = step;
        journal.on_step = on_step;
        run();
        journal.on_step = NULL;
        if (steps_left > 0) {
            assert_true(step > 1);
            return;
        }
        assert_int_equal(restore(false), 0);
        store.replies[0] = attr_of(ID, S_IFREG | 0644);
        takeover_resume(&fs);
        assert_int_equal(kernel.pending, 0);
        check();
        assert_int_equal(stop_daemon(NULL), 0);
        begin_mount(NULL);
    }
}

static void look_up(uint64_t id)
{
    store.replies[store.count] = attr_of(id, S_IFREG | 0644);
    request(FUSE_LOOKUP, ROOT_ID, "f", 2);
}

static void forget_both(void)
{
    const struct {
        struct fuse_batch_forget_in batch;
        struct fuse_forget_one inodes[2];
    } body = {{.count = 2}, {{ino_of_id(ID), 1}, {ino_of_id(OTHER_ID), 1}}};
    kernel.lookups[0]--;
    kernel.lookups[1]--;
    request(FUSE_BATCH_FORGET, 0, &body, sizeof body);
}

/* The first handle is 1. */
static void open_file(void)
{
    look_up(ID);
    request(FUSE_OPEN, ID, &(struct fuse_open_in){.flags = O_RDWR}, sizeof(struct fuse_open_in));
}

static void release_file(void)
{
    request(FUSE_RELEASE, ID, &(struct fuse_release_in){.fh = 1}, sizeof(struct fuse_release_in));
}

static void flush_file(void)
{
    request(FUSE_FLUSH, ID, &(struct fuse_flush_in){.fh = 1, .lock_owner = OWNER}, sizeof(struct fuse_flush_in));
}

static void sync_file(void) { request(FUSE_FSYNC, ID, &(struct fuse_fsync_in){.fh = 1}, sizeof(struct fuse_fsync_in)); }

/* --- counts and handles --- */

static void use_files_during_compaction(void)
{
    const struct {
        struct fuse_create_in in;
        char name[8];
    } create = {{.flags = O_RDWR | O_EXCL, .mode = 0644}, "g"};
    store.replies[store.count] = attr_of(OTHER_ID, S_IFREG | 0644);
    request(FUSE_CREATE, ROOT_ID, &create, sizeof create);
    look_up(OTHER_ID);
    fs.recorder->step_inodes = 1;
    recorder_compact_step(&fs);
    open_file();
    forget_both();
    recorder_compact_step(&fs);
    assert_false(journal_is_compacting(&journal));
    release_file();
}

static void check_counts(void)
{
    recorder_compact_step(&fs);
    restart();
    assert_int_equal(lookup_counts_get(&fs.inodes, ID), kernel.lookups[0]);
    assert_int_equal(lookup_counts_get(&fs.inodes, OTHER_ID), kernel.lookups[1]);
    assert_int_equal(fs.open_files.count, kernel.handles);
}

static void counts_and_handles_match_the_kernel_after_any_crash(void **state)
{
    (void)state;
    crash_at_each_step(open_file, use_files_during_compaction, check_counts);
}

static void journal_does_not_grow_with_the_age_of_the_mount(void **state)
{
    (void)state;
    fs.recorder->slack_bytes = 4096;
    for (int i = 0; i < 500; i++) {
        store.count = 0;
        look_up(ID);
        fs_end_batch(&fs);
        uv_run(&loop, UV_RUN_DEFAULT);
        assert_in_range(journal_bytes(&journal), 1, 5000);
    }
    restart();
    assert_int_equal(lookup_counts_get(&fs.inodes, ID), 500);
}

static void inherited_inode_is_released_unless_it_is_in_use_again(void **state)
{
    (void)state;
    look_up(ID);
    look_up(OTHER_ID);
    restart();
    forget_both();
    assert_int_equal(lookup_counts_add(&fs.inodes, ID), 0);
    releases_send(&fs.releases);
    assert_int_equal(store.released_count, 1);
    assert_int_equal(store.released[0], OTHER_ID);
    fs_forget(&fs, ID, 1);
    releases_send(&fs.releases);
    assert_int_equal(store.released[1], ID);
}

static void unfinished_forget_releases_both_possible_holds(void **state)
{
    (void)state;
    look_up(ID);
    fs_hold(&fs, ID);
    restart();
    journal_append(&journal, (struct journal_record){JOURNAL_FORGET, .ino = ino_of_id(ID), .value = 1}, bytes_of(""));
    restart();
    releases_send(&fs.releases);
    assert_int_equal(store.released_count, 2);
    assert_true(store.released[0] == ID && store.released[1] == ID);
}

static void successor_drops_the_aliases_of_all_repair_workers(void **state)
{
    const uint64_t dir = id_of_ino(2); /* .kvfs */
    (void)state;
    records_append(&journal, RECORD_LOOKUP, ino_of_id(dir), 1);
    crash();
    assert_int_equal(restore(false), 0);
    resume_with_notifier();
    assert_int_equal(notifier.queued_entries, ATTR_BARRIER_THREADS);
    assert_memory_equal(notifier.queue.data, &dir, sizeof dir);
    for (char name[] = "repair-0"; name[7] < '0' + ATTR_BARRIER_THREADS; name[7]++)
        assert_non_null(memmem(notifier.queue.data, notifier.queue.len, name, sizeof name));
}

static void read_of_inherited_file_fetches_its_size_first(void **state)
{
    (void)state;
    const struct fuse_read_in read = {.fh = 1, .offset = 4096, .size = 4096};
    open_file();
    restart();
    store.defer_replies = true;
    request(FUSE_READ, ID, &read, sizeof read);
    assert_int_equal(store.count, 1);
    assert_int_equal(store.requests[0].op, KV_OP_STAT);
}

static void owner_is_inherited_until_replies_differ(void **state)
{
    (void)state;
    store.replies[0] = attr_of(ID, S_IFREG | 0644);
    store.replies[0].attr.gid = 7;
    request(FUSE_LOOKUP, ROOT_ID, "f", 2);
    restart();
    recorder_compact_step(&fs);
    restart();
    assert_int_equal(lookup_counts_owner(&fs.inodes, ID).gid, 7);
    store.replies[0] = attr_of(ID, S_IFREG | 0644);
    request(FUSE_GETATTR, ID, &(struct fuse_getattr_in){0}, sizeof(struct fuse_getattr_in));
    restart();
    assert_int_equal(lookup_counts_owner(&fs.inodes, ID).uid, 0);
    assert_int_equal(lookup_counts_owner(&fs.inodes, ID).gid, KERNEL_OWNER_UNKNOWN);
}

/* --- pending requests --- */

static void pending_write_fails_without_a_request(void **state)
{
    (void)state;
    store.defer_replies = true;
    request(FUSE_UNLINK, ROOT_ID, "f", 2);
    assert_true(recorder_has_pending_write(&fs));
    restart();
    assert_int_equal(kernel.error, EIO);
    assert_int_equal(store.count, 0);
}

static void rename_before_the_first_lease_requests_the_changed_inodes(void **state)
{
    const struct {
        struct fuse_rename_in in;
        char names[8];
    } body = {{FUSE_ROOT_ID}, "f\0g"};
    (void)state;
    restart();
    fs.takeover_end_ms += 3600000;
    request(FUSE_RENAME, ROOT_ID, &body, sizeof body);
    assert_true(store.requests[0].op == KV_OP_RENAME && store.requests[0].options & KV_OPT_LEASE);
}

static void request_fails_after_three_faults(void **state)
{
    (void)state;
    store.defer_replies = true;
    look_up(ID);
    for (int faults = 1; faults <= 3; faults++) {
        crash();
        assert_int_equal(restore(true), 0);
        store.defer_replies = true;
        assert_int_equal(takeover_resume(&fs), faults == 3);
    }
    assert_int_equal(kernel.error, EIO);
}

static void open_is_direct_until_the_age_of_the_file_is_known(void **state)
{
    const struct open_inode inode = {.id = ID};
    (void)state;
    look_up(ID);
    restart();
    conn.features.can_map_direct = true;
    fs.direct_io->client = (void *)&store; /* only compared with NULL */
    assert_true(direct_io_is_needed(&fs, &inode, O_RDONLY));
    lookup_counts_set_quiet_ms(&fs.inodes, ID, uv_now(&loop));
    assert_false(direct_io_is_needed(&fs, &inode, O_RDONLY));
}

static void signal_does_not_abort_a_call_while_the_successor_connects(void **state)
{
    (void)state;
    restart();
    fs.takeover_end_ms += 3600000;
    fs.calls.signal_timeout_ms = 0;
    store.defer_replies = store.disconnected = true;
    request(FUSE_UNLINK, ROOT_ID, "f", 2);
    const struct fuse_interrupt_in in = {unique};
    send_message(FUSE_INTERRUPT, 0, &in, sizeof in, NULL);
    assert_int_equal(store.cancelled, 0);
}

/* --- upgrades --- */

static void upgrade_waits_until_the_pages_of_a_direct_write_are_dropped(void **state)
{
    (void)state;
    assert_int_equal(pending_writes_add(&fs.direct_io->pending, &fs, ID, 0, bytes_of("data")), 0);
    pending_writes_end(&fs.direct_io->pending, &fs, true);
    assert_true(recorder_has_pending_write(&fs));
    fs_on_notified(&fs);
    assert_false(recorder_has_pending_write(&fs));
}

static void upgrade_waits_for_a_deferred_unlock(void **state)
{
    const struct kv_request unlock = lock_release_make_posix_unlock(ID, OWNER);
    (void)state;
    lock_release_defer(&release, &unlock);
    assert_true(recorder_has_pending_write(&fs));
    lock_release_on_notified(&release);
    assert_false(recorder_has_pending_write(&fs));
}

static int flush_log(void *embedded, uint64_t *ret_index)
{
    (void)embedded;
    *ret_index = 0;
    return 0;
}

/* This store cannot continue after a crash, because its log may be incomplete. */
static int start_embedded(struct store_resume *resume)
{
    static struct store_events events = {.fs = &fs};
    assert_int_equal(store_resume_read(resume, &journal, &(struct moment){0}, &errmsg), 0);
    resume->embedded = (struct store_resume_embedded){&store, .flush = flush_log};
    return store_resume_start(resume, &events, &errmsg);
}

static void successor_that_fails_early_leaves_an_embedded_store_clean(void **state)
{
    static struct store_resume resume;
    (void)state;
    assert_int_equal(start_embedded(&resume), 0);
    assert_int_equal(store_resume_hand_over(&resume, true, &errmsg), 0);
    assert_int_equal(start_embedded(&resume), 0);
    assert_int_equal(start_embedded(&resume), 0);
    store_resume_inodes(&resume);
    assert_int_equal(start_embedded(&resume), -EIO);
}

/* --- locks and errors --- */

static void lock_file(void)
{
    const struct fuse_lk_in in = {.fh = 1, .owner = OWNER, .lk = {.end = 9, .type = F_WRLCK}};
    open_file();
    request(FUSE_SETLK, ID, &in, sizeof in);
    recorder_compact_step(&fs);
    restart();
    assert_true(locks_has(&release.held.locks, ID));
    store.defer_replies = true;
}

static void check_unlocked(void)
{
    assert_false(locks_has(&release.held.locks, ID));
    assert_int_equal(store.requests[0].op, KV_OP_UNLOCK);
    assert_int_equal(store.requests[0].owner, OWNER);
}

static void flush_unlocks_after_any_crash(void **state)
{
    (void)state;
    crash_at_each_step(lock_file, flush_file, check_unlocked);
}

static void release_unlocks_after_any_crash(void **state)
{
    (void)state;
    crash_at_each_step(lock_file, release_file, check_unlocked);
}

static void lose_buffered_write(void)
{
    const struct kv_request change = {.op = KV_OP_WRITE, .inode = kv_ref_id(ID), .value = bytes_of("data")};
    open_file();
    assert_true(write_buffer_add(&writeback.buffer, &change, 0, 0));
    restart();
    assert_int_equal(write_buffer_write_error(&writeback.buffer, ID), -EIO);
}

static void check_reported_once(void)
{
    assert_int_equal(kernel.error, EIO);
    sync_file();
    assert_int_equal(kernel.error, 0);
}

static void fsync_reports_a_lost_write_once_after_any_crash(void **state)
{
    (void)state;
    crash_at_each_step(lose_buffered_write, sync_file, check_reported_once);
}

static int write_back(uint64_t offset)
{
    const struct {
        struct fuse_write_in in;
        char data[8];
    } body = {{.fh = 1, .offset = offset, .size = 8, .write_flags = FUSE_WRITE_CACHE}, "old"};
    request(FUSE_WRITE, ID, &body, sizeof body);
    assert_int_equal(kernel.pending, 0);
    return kernel.error;
}

static void write_back_fails_while_it_could_undo_a_write(void **state)
{
    (void)state;
    open_file();
    assert_int_equal(pending_writes_add(&fs.direct_io->pending, &fs, ID, 4096, bytes_of("data")), 0);
    pending_writes_end(&fs.direct_io->pending, &fs, true);
    assert_int_equal(write_back(0), 0); /* any reply to a write records the range */
    restart();
    recorder_compact_step(&fs);
    restart();
    assert_int_equal(write_back(4096), EIO);
    assert_int_equal(write_back(0), 0);
    fs_on_notified(&fs);
    restart();
    assert_int_equal(write_back(4096), 0);
}

static bool delay_unlock(void *user, const struct kv_request *unlock)
{
    (void)user, (void)unlock;
    return true;
}

static void unsent_unlocks_survive_a_crash_and_are_sent_once(void **state)
{
    struct kv_request unlock = lock_release_make_posix_unlock(ID, OWNER);
    (void)state;
    lock_file();
    unlock.length = 5;
    lock_release_defer(&release, &unlock);
    restart();
    unlock.offset = 5;
    release.mount.delay_unlock = delay_unlock;
    lock_release_end_lock(&release, &unlock);
    recorder_compact_step(&fs);
    restart();
    assert_int_equal(store.count, 0);
    lock_release_on_notified(&release);
    check_unlocked();
    assert_true(store.requests[1].offset == 5 && store.requests[1].length == 5);
    release.mount.delay_unlock = delay_unlock;
    lock_release_end_lock(&release, &unlock);
    lock_release_resume_unlock(&release, &unlock);
    restart();
    assert_false(lock_release_has_deferred(&release, ID));
}

static void lock_does_not_overtake_an_unlock_that_the_keeper_has_acknowledged(void **state)
{
    struct fuse_lk_in in = {.fh = 1, .owner = OWNER, .lk = {.end = 9, .type = F_UNLCK}};
    (void)state;
    lock_file();
    unique += 2;
    *journal.message =
        (struct fuse_in_header){sizeof *journal.message + sizeof in, FUSE_SETLK, unique, .nodeid = ino_of_id(ID)};
    memcpy(journal.message + 1, &in, sizeof in);
    slots_accept(&journal, journal.message);
    kernel.completed = unique;
    slots_complete_unlocks(&journal, &conn, 0);
    crash();
    assert_int_equal(restore(false), 0);
    resume_with_notifier();
    in.lk.type = F_WRLCK;
    request(FUSE_SETLK, ID, &in, sizeof in);
    lock_release_on_notified(&release);
    fs_on_notified(&fs);
    assert_true(!kernel.pending && !kernel.error);
    assert_true(locks_has(&release.held.locks, ID));
    assert_int_equal(store.count, 2);
    assert_true(store.requests[0].op == KV_OP_UNLOCK && store.requests[1].op == KV_OP_LOCK);
}

static int interrupt_repeated_lock(struct fuse_file_lock lock)
{
    request(FUSE_SETLKW, ID, &(struct fuse_lk_in){.fh = 1, .owner = OWNER, .lk = lock}, sizeof(struct fuse_lk_in));
    crash();
    store.defer_replies = false;
    assert_int_equal(restore(false), 0);
    store.defer_replies = true;
    takeover_resume(&fs);
    store.defer_replies = false;
    deliver(&(struct kv_reply){.error = -EINTR});
    store.defer_replies = true;
    return kernel.error;
}

static void interrupted_lock_succeeds_if_its_grant_is_inherited(void **state)
{
    (void)state;
    lock_file();
    assert_int_equal(interrupt_repeated_lock((struct fuse_file_lock){.end = 10, .type = F_WRLCK}), EINTR);
    assert_int_equal(interrupt_repeated_lock((struct fuse_file_lock){.end = 9, .type = F_WRLCK}), 0);
}

static void signal_does_not_shorten_an_inherited_grant(void **state)
{
    (void)state;
    const struct fuse_lk_in in = {.fh = 1, .owner = OWNER, .lk = {.end = 9, .type = F_WRLCK}};
    lock_file();
    request(FUSE_SETLKW, ID, &in, sizeof in);
    crash();
    store.defer_replies = false;
    assert_int_equal(restore(false), 0);
    store.defer_replies = store.disconnected = true;
    takeover_resume(&fs);
    fs.takeover_end_ms += 3600000;
    send_message(FUSE_INTERRUPT, 0, &(struct fuse_interrupt_in){unique}, sizeof(struct fuse_interrupt_in), NULL);
    assert_int_equal(store.cancelled, 0);
}

static void inherited_grant_that_is_unlocked_waits_interruptibly(void **state)
{
    (void)state;
    const struct fuse_lk_in in = {.fh = 1, .owner = OWNER, .lk = {.end = 9, .type = F_WRLCK}};
    const struct kv_request unlock = lock_release_make_posix_unlock(ID, OWNER);
    lock_file();
    request(FUSE_SETLKW, ID, &in, sizeof in);
    crash();
    store.defer_replies = false;
    assert_int_equal(restore(false), 0);
    store.defer_replies = true;
    takeover_resume(&fs);
    lock_release_record_unlock(&release, &unlock); /* by another thread */
    deliver(&(struct kv_reply){0});
    assert_true(store.waiting && store.requests[store.count - 1].op == KV_OP_LOCK);
    store.disconnected = true;
    send_message(FUSE_INTERRUPT, 0, &(struct fuse_interrupt_in){unique}, sizeof(struct fuse_interrupt_in), NULL);
    assert_int_not_equal(store.cancelled, 0);
    store.defer_replies = false;
    deliver(&(struct kv_reply){.error = -EINTR});
    assert_int_equal(kernel.error, EINTR);
}

static void check_synced(struct handover *handover, bool is_idle)
{
    handover_close(handover);
    assert_true(is_idle && !writeback.recovery.is_open && !loop.active_reqs.count);
}

static void upgrade_waits_for_the_sync_of_the_recovery_file(void **state)
{
    static struct store_events events = {.fs = &fs};
    static struct device device;
    static struct handover handover = {.device = &device, .events = &events, .on_done = check_synced};
    (void)state;
    writeback.recovery = (struct recovery_file){.is_open = true, .fd = memfd_create("recovery", MFD_CLOEXEC)};
    handover_init(&handover, &loop);
    handover_begin(&handover, UINT32_MAX);
    handover.switch_ms = UINT64_MAX; /* this device cannot pause */
    uv_run(&loop, UV_RUN_DEFAULT);
    assert_true(uv_is_closing((uv_handle_t *)&handover.timer));
}

/* --- expiry --- */

static void stalled_revalidation_in_the_root_is_inherited(void **state)
{
    (void)state;
    look_up(ID);
    journal_append(&journal, (struct journal_record){RECORD_NAME, .ino = FUSE_ROOT_ID, .value = ID}, bytes_of("f"));
    records_append(&journal, RECORD_REVALIDATION, ino_of_id(ID), (uint64_t)getpid());
    restart();
    assert_true(late_timeouts_has_stalled(&fs, ROOT_ID));
    lookup_counts_clear_flag(&fs.inodes, ROOT_ID, LOOKUP_LONG_NAMES);
    late_timeouts_on_request(&fs, getpid());
    assert_false(late_timeouts_has_stalled(&fs, ROOT_ID));
    assert_true(lookup_counts_has_flag(&fs.inodes, ROOT_ID, LOOKUP_LONG_NAMES));
}

static void keeper_expires_a_large_cache_once_for_each_lease(void **state)
{
    enum { INODES = 10000 };
    static struct keeper_mount mount = {.conn.send = on_kernel_message};
    (void)state;
    for (uint64_t id = ID; id < ID + INODES; id++)
        journal_append(&journal, (struct journal_record){RECORD_LOOKUP, JOURNAL_EXPIRE_LAST, .ino = ino_of_id(id)},
                       bytes_of(""));
    mount.journal = journal;
    journal.header->lease_end_ms = 1;
    keeper_mount_expire(&mount);
    keeper_mount_enforce_lease(&mount, 1000);
    assert_in_range(kernel.notifications, INODES, INODES * 3 / 2);
    kernel.notifications = 0;
    journal.header->lease_end_ms = 2;
    keeper_mount_enforce_lease(&mount, 1000);
    assert_int_equal(kernel.notifications, INODES + 1);
}

/* --- the format --- */

static void unknown_record_is_rejected(void **state)
{
    (void)state;
    journal_append(&journal, (struct journal_record){.kind = 200}, bytes_of(""));
    crash();
    assert_int_equal(restore(false), -EPROTO);
}

static void other_fuse_features_are_rejected(void **state)
{
    (void)state;
    journal.header->init_flags ^= FUSE_POSIX_LOCKS;
    crash();
    assert_int_equal(restore(false), -EINVAL);
}

/* Running mounts have journals like this one, so these numbers must never change. */
static void write_version_1(void)
{
    /* clang-format off */
    static const uint64_t log[] = {
        0x0000000500000203, 0xa8000, 3,                  /* inode 42, a held file with three lookups */
        0x0000000600000008, 0xa8000, 5,                  /* its owner and group */
        0x0000000000000001, 0xa8000, 1,                  /* a FORGET */
        0x0000014200080102, 0xac000, 1, 77,              /* a lookup of directory 43, which thread 77 has listed */
        0x0000000000010005, 1, 42, 'f',                  /* a name */
        0x0000000000010020, 0xac000, 0, 'n',             /* a missing name */
        0x0000000700040125, 0xa8000, 7, 99,              /* handle 7, direct and for writing */
        0x0000000100200027, 0, 7, 1001, 0, 9, 99,        /* its lock owner */
        0x0000000100200029, 0xa8000, 0, 1001, 0, 9, 99,  /* a POSIX lock */
        0x0000000700200029, 0xa8000, 0, 1001, 20, 29, 99, /* a lost one */
        0x000000010000002d, 0xac000, 1002,               /* an unlock in flight */
        0x0000000000100030, 0, 7, 0xffffffe400000000, 0, /* the handle's truncation has failed with ENOSPC */
        0x000000000020002f, 0xa8000, 0, 0, 0, 0, 0xffffffe4, /* the file's error */
        0x0000000000010031, 0, 1, 's',                   /* a client's record */
        0x0000000100200032, 0xa8000, 0, 1001, 0, 4, 0,   /* a deferred unlock */
        0x0000000400000034, 0xa8000, 4096,               /* a write whose pages are not dropped yet */
    };
    static const uint64_t header[] = {
        0x6c6e726a7366766b, 0x100000001, /* the magic and the versions */
        0x200000000, 0, sizeof log,      /* the phase, and the ends of the logs */
        0, 0, 0, 0, 1, 0,                /* one chunk of slots */
        0x100094f453, 8,                 /* the INIT flags and the last handle */
        0x400000011, 0x5000041e8, 6,     /* features, 4 restarts, and the root's mode, owner and group */
    };
    /* clang-format on */
    static const uint64_t slot[] = {1, 0xa0000002a, 100, 1, 0, 0, 'f'}; /* request 100, an UNLINK */
    memset(image, 0, sizeof image);
    memcpy(image, header, sizeof header);
    memcpy(image + 0x130000, log, sizeof log);
    memcpy(image + 0x150000, slot, sizeof slot);
    kernel.pending = 100;
    write_image();
}

static void version_1_is_restored(void **state)
{
    (void)state;
    if (__BYTE_ORDER__ != __ORDER_LITTLE_ENDIAN__)
        skip();
    write_version_1();
    assert_int_equal(restore(false), 0);
    assert_int_equal(takeover_resume(&fs), 1);
    assert_int_equal(journal.header->restarts, 5);
    assert_true(conn.features.can_expire_entries && conn.features.can_map_direct && !conn.features.can_skip_flush);
    assert_true(fs.root.mode == (S_IFDIR | 0750) && fs.root.uid == 5 && fs.root.gid == 6);
    assert_int_equal(lookup_counts_get(&fs.inodes, ID), 2);
    assert_true(lookup_counts_is_held(&fs.inodes, ID));
    assert_true(lookup_counts_owner(&fs.inodes, ID).uid == 5 && lookup_counts_owner(&fs.inodes, ID).gid == 6);
    assert_int_equal(inode_state_stale(attr_barrier_state(fs.barrier, ID)),
                     INODE_PERMS | INODE_SIZE | INODE_CONTENTS | INODE_REPLY);
    assert_true(attr_barrier_state(fs.barrier, OTHER_ID)->has_late_completer);
    assert_int_equal(attr_barrier_state(fs.barrier, OTHER_ID)->completer, 77);
    assert_int_equal(dentries_find(&fs.dentries, ROOT_ID, bytes_of("f")), ID);
    assert_int_equal(fs.dentries.retained_count, 1);
    assert_true(open_files_is_direct(&fs.open_files, 7));
    assert_int_equal(fs.open_files.last_fh, 8);
    assert_true(locks_has(&release.held.locks, ID) && held_locks_has_lost(&release.held, ID, OWNER));
    assert_true(store.requests[0].op == KV_OP_UNLOCK && store.requests[0].owner == 1002);
    assert_true(lock_release_has_deferred(&release, ID) && fs.direct_io->pending.oldest);
    assert_int_equal(write_buffer_write_error(&writeback.buffer, ID), -ENOSPC);
    assert_int_equal(write_buffer_peek_error(&writeback.buffer, ID), -ENOSPC);
}

#undef TEST
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin_mount, stop_daemon)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(counts_and_handles_match_the_kernel_after_any_crash),
        TEST(journal_does_not_grow_with_the_age_of_the_mount),
        TEST(inherited_inode_is_released_unless_it_is_in_use_again),
        TEST(unfinished_forget_releases_both_possible_holds),
        TEST(successor_drops_the_aliases_of_all_repair_workers),
        TEST(read_of_inherited_file_fetches_its_size_first),
        TEST(owner_is_inherited_until_replies_differ),
        TEST(pending_write_fails_without_a_request),
        TEST(rename_before_the_first_lease_requests_the_changed_inodes),
        TEST(request_fails_after_three_faults),
        TEST(open_is_direct_until_the_age_of_the_file_is_known),
        TEST(signal_does_not_abort_a_call_while_the_successor_connects),
        TEST(upgrade_waits_until_the_pages_of_a_direct_write_are_dropped),
        TEST(upgrade_waits_for_a_deferred_unlock),
        TEST(successor_that_fails_early_leaves_an_embedded_store_clean),
        TEST(flush_unlocks_after_any_crash),
        TEST(release_unlocks_after_any_crash),
        TEST(fsync_reports_a_lost_write_once_after_any_crash),
        TEST(write_back_fails_while_it_could_undo_a_write),
        TEST(unsent_unlocks_survive_a_crash_and_are_sent_once),
        TEST(lock_does_not_overtake_an_unlock_that_the_keeper_has_acknowledged),
        TEST(signal_does_not_shorten_an_inherited_grant),
        TEST(inherited_grant_that_is_unlocked_waits_interruptibly),
        TEST(interrupted_lock_succeeds_if_its_grant_is_inherited),
        TEST(upgrade_waits_for_the_sync_of_the_recovery_file),
        TEST(stalled_revalidation_in_the_root_is_inherited),
        TEST(keeper_expires_a_large_cache_once_for_each_lease),
        TEST(unknown_record_is_rejected),
        TEST(other_fuse_features_are_rejected),
        TEST(version_1_is_restored),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
