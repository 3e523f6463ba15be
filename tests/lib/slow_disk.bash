# Slow, hung and failing disks: `load ../lib/slow_disk`, after common.
#
#     make_slow_disk
#     with_disk a start_node a
#     set_disk a hang
#     wait_until sync_hangs a node.conf
#     set_disk a 0
#     no_loop_has_synced
#
# A process cannot shut down while its disk hangs, so the file's teardown must call release_disks first.

# make_slow_disk: builds the preload library in $T.
make_slow_disk() {
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/slow_disk.so" "$KV_TOP/tests/lib/slow_disk.c" -ldl
    : >"$T/loop-syncs"
    # The dynamic linker only warns if it cannot load the library, and the test would pass with the real disk.
    with_disk none grep -q /slow_disk.so /proc/self/maps
}

# with_disk DISK COMMAND...: the processes that the command starts use the disk with this name.
with_disk() {
    SLOW_DISK=$T/$1.disk SLOW_DISK_REPORT=$T/loop-syncs LD_PRELOAD=$T/slow_disk.so \
        ASAN_OPTIONS=${ASAN_OPTIONS:-}:verify_asan_link_order=0 "${@:2}"
}

# set_disk DISK 'MILLISECONDS|hang|fail [PART-OF-PATH]': applies to later syncs, and to those that are waiting.
set_disk() {
    rm -f "$T/$1.disk.hung"
    echo "$2" >"$T/$1.disk.new"
    mv "$T/$1.disk.new" "$T/$1.disk"
}

# set_disk_writes DISK 'MILLISECONDS|hang [large]': blocks the event loop in writes to its log, up to the first
# large one.
set_disk_writes() {
    echo "$2" >"$T/$1.disk.new"
    mv "$T/$1.disk.new" "$T/$1.disk.writes"
}

# fail_disk_reads DISK PART-OF-PATH
fail_disk_reads() { echo "$2" >"$T/$1.disk.reads"; }

release_disks() { rm -f "$T"/*.disk "$T"/*.disk.writes "$T"/*.disk.reads; }

# sync_hangs DISK [PATTERN]: succeeds if a sync, of a file whose path matches, has begun to hang since set_disk.
sync_hangs() { grep -qsE -- "${2:-.}" "$T/$1.disk.hung"; }

# no_loop_has_synced: fails, and names the files, if any process has synced on its event loop.
no_loop_has_synced() {
    sort "$T/loop-syncs" | uniq -c
    [ ! -s "$T/loop-syncs" ]
}
