/* A mount's tables of locks, names and open files, and a mock /proc, for the rules about the holders of locks. */
#ifndef KV_TESTS_UNIT_FSD_HOLDER_FIXTURE_H
#define KV_TESTS_UNIT_FSD_HOLDER_FIXTURE_H

#include "fsd/cache/write_buffer.h"
#include "fsd/host/proc_status.h"
#include "fsd/locks/held_locks.h"
#include "fsd/locks/open_files.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* Threads. /proc does not show HIDDEN. */
enum { HOLDER = 100, HOLDER_THREAD, CHILD, GRANDCHILD, UNRELATED, HIDDEN };

/* Inodes: /db/locked, /db/beside and /other/elsewhere. The mount knows no name of UNNAMED. */
enum { TOP = 1, DB_DIR = 10, OTHER_DIR, LOCKED, BESIDE, ELSEWHERE, UNNAMED };

enum { OWNER = 50, HANDLES_MAX = 8 };

static struct dentries dentries;
static struct held_locks held;
static struct open_files files;
static struct write_buffer_handle handles[HANDLES_MAX];

static inline int read_status(pid_t thread, struct proc_status *ret_status, struct buf *groups)
{
    (void)groups;
    if (!thread || thread == HIDDEN)
        return -ESRCH;

    *ret_status = (struct proc_status){.process = thread == HOLDER_THREAD ? HOLDER : thread};
    if (thread == CHILD)
        ret_status->parent = HOLDER;
    if (thread == GRANDCHILD)
        ret_status->parent = CHILD;
    return 0;
}

static inline void open_tables(void)
{
    dentries_init(&dentries, 1);
    held_locks_init(&held, &dentries);
    dentries_set(&dentries, TOP, bytes_of("db"), DB_DIR);
    dentries_set(&dentries, TOP, bytes_of("other"), OTHER_DIR);
    dentries_set(&dentries, DB_DIR, bytes_of("locked"), LOCKED);
    dentries_set(&dentries, DB_DIR, bytes_of("beside"), BESIDE);
    dentries_set(&dentries, OTHER_DIR, bytes_of("elsewhere"), ELSEWHERE);
}

static inline void close_tables(void)
{
    open_files_close(&files);
    held_locks_close(&held);
    dentries_close(&dentries);
}

/* Returns HOLDER's request for a record lock on LOCKED. A length of 0 means the rest of the file. */
static inline struct kv_request make_lock(enum kv_op op, uint64_t offset, uint64_t length)
{
    return (struct kv_request){.op = op,
                               .options = KV_OPT_OFFSET | KV_OPT_LENGTH,
                               .name = bytes_of("posix"),
                               .inode = kv_ref_id(LOCKED),
                               .owner = OWNER,
                               .pid = HOLDER,
                               .offset = offset,
                               .length = length};
}

static inline void record(struct kv_request request) { held_locks_record(&held, &request); }

/* The file's handle in the write buffer is handles[file->fh]. */
static inline struct open_file *open_for_writing(uint64_t id, uint32_t opener)
{
    struct open_file *file = open_files_add(&files, id);
    assert_non_null(file);
    assert_in_range(file->fh, 1, HANDLES_MAX - 1);
    open_files_add_writer(&files, file);
    handles[file->fh] = (struct write_buffer_handle){.fh = file->fh, .opener = opener};
    file->writeback = (uintptr_t)&handles[file->fh];
    return file;
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

#endif
