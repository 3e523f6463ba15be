/* Tests the journal's file, and the steps that a keeper runs on it. */
#include "fsd/keeper/records.h"
#include "fsd/keeper/slots.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

static struct journal journal, other;
static struct errmsg errmsg;
static uint64_t expired[8];
static size_t expired_count;

static int on_send(struct kernel_conn *sender, const struct iovec *parts, int count)
{
    (void)sender;
    if (count == 2 && expired_count < 8)
        expired[expired_count++] = ((const struct fuse_notify_inval_inode_out *)parts[1].iov_base)->ino;
    return 0;
}

static struct kernel_conn conn = {.send = on_send};

static int begin(void **state)
{
    (void)state;
    expired_count = 0;
    return journal_create(&journal, &errmsg);
}

static int end(void **state)
{
    (void)state;
    journal_close(&other);
    journal_close(&journal);
    return 0;
}

static int check_sequence(void *next, const struct journal_record *record, bool is_old)
{
    (void)is_old;
    assert_int_equal(record->value, (*(uint64_t *)next)++);
    assert_int_equal(record->payload_bytes, record->value % 256);
    return 0;
}

static void append_sequence(uint64_t count)
{
    static const char name[256];
    for (uint64_t i = 0; i < count; i++)
        journal_append(&journal, (struct journal_record){RECORD_NAME, .value = i}, bytes_make(name, i % 256));
}

static uint64_t count_records(void)
{
    uint64_t count = 0;
    assert_int_equal(journal_scan(&journal, check_sequence, &count), 0);
    return count;
}

static struct stat stat_file(void)
{
    struct stat file;
    assert_int_equal(fstat(journal.fd, &file), 0);
    return file;
}

static void save_nothing(void *user) { (void)user; }

static void compaction_returns_the_memory_of_the_old_log(void **state)
{
    (void)state;
    blkcnt_t empty = stat_file().st_blocks;
    for (int i = 0; i < 3; i++) {
        append_sequence(5000);
        journal_begin_compaction(&journal, save_nothing, NULL);
        assert_int_equal(count_records(), 5000);
        journal_end_compaction(&journal);
        assert_int_equal(count_records(), 0);
        assert_in_range(stat_file().st_blocks, 0, empty);
    }
}

static void rollback_reaches_into_an_earlier_chunk(void **state)
{
    (void)state;
    journal_begin(&journal, 2);
    append_sequence(2000);
    journal_end(&journal, false);
    append_sequence(3);
    assert_int_equal(count_records(), 3);
}

static void journal_that_cannot_grow_rejects_a_successor(void **state)
{
    struct rlimit old;
    (void)state;
    getrlimit(RLIMIT_FSIZE, &old);
    setrlimit(RLIMIT_FSIZE, &(struct rlimit){(rlim_t)stat_file().st_size + JOURNAL_CHUNK_BYTES, old.rlim_max});
    append_sequence(5000);
    setrlimit(RLIMIT_FSIZE, &old);
    assert_in_range(count_records(), 1, 4999);
    assert_int_equal(journal_open(&other, journal.fd, JOURNAL_DAEMON, &errmsg), -EPROTO);
    assert_non_null(strstr(errmsg.text, "could not grow"));
}

static void unknown_layout_and_other_files_are_rejected(void **state)
{
    (void)state;
    journal.header->layout_version++;
    assert_int_equal(journal_open(&other, journal.fd, JOURNAL_KEEPER, &errmsg), -EPROTO);
    journal.header->layout_version--;
    journal.header->magic[0]++;
    assert_int_equal(journal_open(&other, journal.fd, JOURNAL_KEEPER, &errmsg), -EPROTO);
}

static void only_a_keeper_accepts_a_later_version(void **state)
{
    static const uint64_t order[] = {FUSE_ROOT_ID, 30, 10};
    (void)state;
    journal.header->version++;
    journal_append(&journal, (struct journal_record){200, JOURNAL_EXPIRE_LAST, .ino = 10}, bytes_of("a later field"));
    journal_append(&journal, (struct journal_record){201, JOURNAL_EXPIRE_NEVER, .ino = 20}, bytes_of(""));
    journal_append(&journal, (struct journal_record){202, JOURNAL_EXPIRE_FIRST, .ino = 30}, bytes_of("x"));
    assert_int_equal(journal_open(&other, journal.fd, JOURNAL_DAEMON, &errmsg), -EPROTO);
    assert_int_equal(journal_open(&other, dup(journal.fd), JOURNAL_KEEPER, &errmsg), 0);
    journal_expire(&other, &conn, NULL, NULL);
    assert_int_equal(expired_count, 3);
    assert_memory_equal(expired, order, sizeof order);
}

static void truncated_record_is_an_error(void **state)
{
    uint64_t count = 0;
    (void)state;
    append_sequence(2);
    journal.header->ends[0] -= 8;
    assert_int_equal(journal_scan(&journal, check_sequence, &count), -EPROTO);
}

static void keeper_fails_reads_but_keeps_lock_waiters(void **state)
{
    uint32_t number = 0, left = 0;
    (void)state;
    for (uint64_t i = 1; i <= 1000; i++) {
        *journal.message = (struct fuse_in_header){80, i % 4 ? FUSE_READ : FUSE_SETLKW, .unique = 2 * i};
        slots_accept(&journal, journal.message);
    }
    assert_int_equal(journal_open(&other, dup(journal.fd), JOURNAL_KEEPER, &errmsg), 0);
    slots_recover(&other, &conn, false);
    assert_int_equal(slots_fail_blocking(&other, &conn), 750);
    for (const struct slot *slot; (slot = slots_next(&journal, &number)); left++)
        assert_int_equal(slot->message.opcode, FUSE_SETLKW);
    assert_int_equal(left, 250);
}

static int add_length(void *total, struct bytes data)
{
    *(size_t *)total += data.len;
    return 0;
}

static void unfinished_session_record_is_skipped(void **state)
{
    static const char large[200000];
    size_t total = 0;
    (void)state;
    journal_append(&journal, (struct journal_record){RECORD_SESSION, .value = 100}, bytes_of("the first part"));
    records_append_session(&journal, bytes_make(large, sizeof large));
    assert_int_equal(records_scan_session(&journal, add_length, &total), 0);
    assert_int_equal(total, sizeof large);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(compaction_returns_the_memory_of_the_old_log), TEST(rollback_reaches_into_an_earlier_chunk),
        TEST(journal_that_cannot_grow_rejects_a_successor), TEST(unknown_layout_and_other_files_are_rejected),
        TEST(only_a_keeper_accepts_a_later_version),        TEST(truncated_record_is_an_error),
        TEST(keeper_fails_reads_but_keeps_lock_waiters),    TEST(unfinished_session_record_is_skipped),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
