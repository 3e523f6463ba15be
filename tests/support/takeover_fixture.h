/* A daemon with a journal and a mock kernel. A crash is a copy of the journal and of the mock kernel's state. */
#ifndef KV_TESTS_SUPPORT_TAKEOVER_FIXTURE_H
#define KV_TESTS_SUPPORT_TAKEOVER_FIXTURE_H

#include "fsd/keeper/slots.h"
#include "fsd/locks/lock_release.h"
#include "fsd/restart/takeover.h"
#include "fsd/writeback/writeback.h"
#include "tests/support/fsd_fixture.h"

#include <sys/mman.h>

enum { BLOCK_BYTES = 4096 };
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
static int crashed_fd;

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

static void on_lock_loss(void *user, uint64_t id) { (void)user, (void)id; }

static void start_daemon(void)
{
    begin(NULL);
    store.backend.shared = true;
    lock_release_init(&release, &loop,
                      &(struct lock_mount){fs.backend, &fs.open_files, &fs.dentries, .on_loss = on_lock_loss});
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

/* The saved messages are far beyond the chunks, between holes. */
static void copy_saved_messages(void)
{
    char block[BLOCK_BYTES];
    for (off_t at = COPY_BYTES; (at = lseek(journal.fd, at, SEEK_DATA)) >= 0; at += sizeof block) {
        ssize_t len = pread(journal.fd, block, sizeof block, at);
        assert_int_equal(pwrite(crashed_fd, block, (size_t)len, at), len);
    }
}

static void crash(void)
{
    assert_int_equal(pread(journal.fd, image, sizeof image, 0), sizeof image);
    write_image();
    copy_saved_messages();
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

#undef TEST
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin_mount, stop_daemon)

#endif
