/* Tests how much memory a store may use, with folders of proc and sys files as Linux shows them. */
#include "kvcore/engine/memory_limit.h"

#include <ftw.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#define MB     (1024ull * 1024)
#define SECOND "40 32 0:39 / /sys/fs/cgroup rw,relatime shared:4 - cgroup2 cgroup2 rw,nsdelegate\n"

static char top[64];
static struct memory_limit limit;
static struct memory_budget room;

/* A file of the machine, with the folders above it. */
static void put(const char *name, const char *text)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%s", top, name);
    for (char *at = path + 1; (at = strchr(at, '/')); at++) {
        *at = '\0';
        mkdir(path, 0700);
        *at = '/';
    }
    FILE *file = fopen(path, "w");
    assert_non_null(file);
    fputs(text, file);
    fclose(file);
}

static void put_number(const char *name, uint64_t number)
{
    char text[32];
    snprintf(text, sizeof text, "%llu\n", (unsigned long long)number);
    put(name, text);
}

/* 16 GiB, of which so much is taken; this process has 100 MiB. */
static void put_machine(const char *mounts, const char *groups, uint64_t taken)
{
    char text[256];
    snprintf(text, sizeof text, "MemTotal:       16777216 kB\nMemFree:  5 kB\nMemAvailable:   %llu kB\n",
             (unsigned long long)(16777216 - taken / 1024));
    put("proc/meminfo", text);
    snprintf(text, sizeof text, "99999 %llu 300 2 0 500 0\n", 100 * MB / (uint64_t)sysconf(_SC_PAGESIZE));
    put("proc/self/statm", text);
    put("proc/self/mountinfo", mounts);
    put("proc/self/cgroup", groups);
    memory_limit_open(&limit, top);
}

static int remove_one(const char *path, const struct stat *stat, int type, struct FTW *ftw)
{
    (void)stat;
    (void)type;
    (void)ftw;
    return remove(path);
}

static int make(void **state)
{
    (void)state;
    strcpy(top, "/tmp/kvfs-memory-XXXXXX");
    return mkdtemp(top) ? 0 : -1;
}

static int drop(void **state)
{
    (void)state;
    return nftw(top, remove_one, 8, FTW_DEPTH | FTW_PHYS);
}

static void look(uint64_t used) { memory_limit_read(&limit, used, &room); }

static void a_machine_without_groups_is_the_limit(void **state)
{
    (void)state;
    put_machine("", "", 100 * MB);
    look(0);
    assert_int_equal(room.limit_bytes, 16384 * MB);
    assert_int_equal(room.data_bytes, memory_share(16384 * MB));
    assert_string_equal(room.source, "machine");
}

static void what_others_have_is_not_counted_on_but_what_is_stored_is_kept(void **state)
{
    (void)state;
    put_machine("", "", 8292 * MB);
    look(0);
    assert_int_equal(room.data_bytes, memory_share(8192 * MB));
    look(9000 * MB);
    assert_int_equal(room.data_bytes, 9000 * MB);
    look(15000 * MB);
    assert_int_equal(room.data_bytes, memory_share(16384 * MB));
}

static void the_lowest_level_of_all_counts_and_may_change(void **state)
{
    (void)state;
    put_machine(SECOND, "0::/system.slice/kvcored.service/payload\n", 0);
    put("sys/fs/cgroup/system.slice/kvcored.service/payload/memory.max", "max\n");
    put("sys/fs/cgroup/system.slice/kvcored.service/memory.max", "max\n");
    put_number("sys/fs/cgroup/system.slice/kvcored.service/memory.high", 900 * MB);
    put_number("sys/fs/cgroup/system.slice/memory.max", 2000 * MB);
    look(0);
    assert_int_equal(room.limit_bytes, 900 * MB);
    assert_int_equal(room.data_bytes, memory_share(900 * MB));
    assert_non_null(strstr(room.source, "/sys/fs/cgroup/system.slice/kvcored.service/memory.high"));
    put_number("sys/fs/cgroup/system.slice/memory.max", 500 * MB);
    look(800 * MB);
    assert_int_equal(room.data_bytes, memory_share(500 * MB));
}

static void neighbours_in_a_group_count_without_their_page_cache(void **state)
{
    (void)state;
    put_machine(SECOND, "0::/pod/store\n", 0);
    put_number("sys/fs/cgroup/pod/memory.max", 1000 * MB);
    put_number("sys/fs/cgroup/pod/memory.current", 800 * MB);
    put("sys/fs/cgroup/pod/memory.stat", "anon 1\nfile 419430400\ninactive_file 104857600\nactive_file 209715200\n");
    look(0);
    assert_int_equal(room.data_bytes, memory_share((1000 - (800 - 300 - 100)) * MB));
}

static void version_1_and_a_container_that_sees_only_its_own_group(void **state)
{
    (void)state;
    put_machine("33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n"
                "36 32 0:33 /docker/abc /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
                "5:cpu,cpuacct:/elsewhere\n4:memory:/docker/abc\n0::/\n", 0);
    put_number("sys/fs/cgroup/memory/memory.limit_in_bytes", 256 * MB);
    put_number("sys/fs/cgroup/cpu/memory.limit_in_bytes", 1 * MB);
    look(0);
    assert_int_equal(room.limit_bytes, 256 * MB);
    put_number("sys/fs/cgroup/memory/memory.limit_in_bytes", 9223372036854771712ull);
    look(0);
    assert_string_equal(room.source, "machine");
}

static void a_little_memory_is_shared_too(void **state)
{
    (void)state;
    assert_int_equal(memory_share(0), 0);
    assert_in_range(memory_share(30 * MB), 9 * MB, 10 * MB);
    for (uint64_t bytes = MB; bytes < 100 * MB; bytes += MB)
        assert_true(memory_share(bytes) < memory_share(bytes + MB));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_machine_without_groups_is_the_limit, make, drop),
        cmocka_unit_test_setup_teardown(what_others_have_is_not_counted_on_but_what_is_stored_is_kept, make, drop),
        cmocka_unit_test_setup_teardown(the_lowest_level_of_all_counts_and_may_change, make, drop),
        cmocka_unit_test_setup_teardown(neighbours_in_a_group_count_without_their_page_cache, make, drop),
        cmocka_unit_test_setup_teardown(version_1_and_a_container_that_sees_only_its_own_group, make, drop),
        cmocka_unit_test(a_little_memory_is_shared_too),
    };
    return cmocka_run_group_tests_name("memory_limit", tests, NULL, NULL);
}
