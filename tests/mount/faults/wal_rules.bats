#!/usr/bin/env bats
# SQLite's WAL mode on several hosts at once, with a fault at each step. The rules are in kvcore/locks/wal_index.h,
# and the checks are in wal_rules.py.

load ../../lib/common
load ../../lib/shard
load ../../released/release

setup() {
    setup_nodes
    needs_mount
}

teardown() { teardown_nodes; }

# check LEASE CHECK [ARGUMENT...]
check() {
    start_node a --lease "$1"
    timeout 90 /usr/bin/python3 "$BATS_TEST_DIRNAME/wal_rules.py" "$T" "$(address_of a)" "${@:2}" 3>&-
}

@test "commits of two hosts in turn are visible at once" {
    check 10s one_case commits_in_turn
}

@test "rule 1: a writer notices a commit that is newer than its cached pages" {
    is_long
    check 10s one_case stale_writer
}

@test "rule 1: the write-back of a read mark does not undo another host's commit" {
    is_long
    check 10s one_case late_read_mark
}

@test "rule 2: a header that is written back early stays invisible until the unlock" {
    check 10s one_case early_header
}

@test "rule 2: a header is not published if the write of its frames has failed" {
    KV_MOUNT_OPTIONS=writeback check 10s one_case failed_frames
}

@test "rule 3: the next writer keeps a commit whose unlock has failed" {
    is_long
    check 1s one_case unpublished_commit writes
}

@test "rule 3: a commit whose unlock has failed is visible without another write" {
    is_long
    check 1s one_case unpublished_commit_without_writer
}

@test "rule 4: the last close keeps a commit whose unlock has failed" {
    is_long
    check 1s one_case unpublished_commit closes
}

@test "rule 4: commits with locking_mode=exclusive reach the next host" {
    is_long
    check 10s one_case exclusive_mode
}

@test "rule 5: a reader with mmap_size sees another host's checkpoints" {
    is_long
    check 10s one_case mapped_database
}

@test "rule 6: a checkpoint of an unpublished commit does not change another host's snapshot" {
    is_long
    check 10s one_case early_checkpoint
}

@test "rule 7: a read without a lock call does not combine a new header with old tables" {
    is_long
    check 10s one_case read_without_lock
}

@test "rule 8: a reader that has lost its lock gets an I/O error instead of a changed snapshot" {
    is_long
    check 2s lost_readers
}

@test "rule 9: the index shows that a killed checkpoint may have copied frames" {
    check 10s one_case killed_checkpoint
}

@test "a process that has closed a descriptor of the index still shares the database" {
    check 10s one_case unlocked_index
}

@test "the child of a fork shares the database after its parent has exited" {
    is_long
    check 10s one_case forked
}

@test "rule 4: the last close by the child of a fork keeps another host's commit" {
    is_long
    check 10s one_case forked_last_close
}

@test "a new connection does not disturb the commit of a process without the in-use lock" {
    is_long
    check 10s one_case neighbour_of_unlocked_writer
}

@test "a writer keeps its locks if it closes another descriptor of the index" {
    check 10s one_case copy_in_transaction
}

@test "an exclusive connection keeps its lock if it closes another descriptor of the database" {
    check 10s one_case copy_in_exclusive_mode
}

@test "rule 10: the child of a fork cannot commit its parent's transaction" {
    check 10s one_case fork_in_transaction
}

@test "rule 10: the child of a fork cannot commit under another process's lock" {
    is_long
    check 10s one_case fork_in_transaction writes
}

@test "rule 10: the child of a fork cannot commit while its parent has the lock" {
    is_long
    check 10s one_case fork_beside_parent
}

@test "rule 10: the child of an exclusive connection neither commits nor deletes the WAL" {
    check 10s one_case fork_in_exclusive_mode
}

@test "rule 10: any thread of a process writes under its locks" {
    check 10s one_case other_thread
}

@test "rule 10: a copy can be written over an open database" {
    check 10s one_case restored_database
}

@test "a process without the in-use lock continues after another host's reset" {
    is_long
    check 10s one_case reset_beside_unlocked
}

@test "a file that is no longer an index is read unchanged" {
    is_long
    check 10s one_case overwritten_index
}

@test "a reset to 0 bytes gives its host the turn" {
    check 10s one_case other_reset 0
}

@test "a reset to a whole block gives its host the turn" {
    is_long
    check 10s one_case other_reset 32768
}

@test "a host follows the rules although it has opened the index before the magic was written" {
    is_long
    check 10s one_case late_magic
}

@test "a copy can be written over the index only while it is unused" {
    check 10s one_case restored_index
}

@test "a mount of 0.6.0 shares a database with a new one" {
    is_long
    find_release ac755b1d --mount
    check 10s one_case_with "$OLD_BIN/kvfs" commits_in_turn
}

@test "a reader without the in-use lock on a mount of 0.6.0 cannot undo a commit" {
    is_long
    find_release ac755b1d --mount
    check 10s one_case_with "$OLD_BIN/kvfs" whole_page_of_reader
}

@test "a process without the in-use lock on a mount of 0.6.0 works while its host is alone" {
    is_long
    find_release ac755b1d --mount
    check 10s one_case_with "$OLD_BIN/kvfs" whole_pages_of_one_host
}

@test "an idle connection survives an outage while another host commits" {
    is_long
    check 1s one_case idle_connection
}

@test "a host that has missed the last close does not commit into the deleted WAL" {
    is_long
    check 1s one_case deleted_wal
}

@test "a program that has missed the last close gets an error, and can open the database again" {
    is_long
    check 1s one_case reopening
}

@test "a connection that has lost its locks does not block other processes on its host" {
    is_long
    check 1s one_case neighbour_of_lost_connection
}

@test "rule 4: a returning host does not hide the commits of a connection without the index" {
    is_long
    check 1s one_case exclusive_from_start
}

@test "a connection without the index does not commit after it has lost its lock" {
    is_long
    check 1s one_case lost_exclusive_connection
}

@test "rule 8: a read-only connection that has lost its lock gets an I/O error" {
    is_long
    check 1s one_case lost_read_only_reader
}

@test "a program does not use the WAL of a database that has replaced its own" {
    is_long
    check 10s one_case replaced_database
}

@test "two hosts switch a new database to WAL mode at once" {
    is_long
    check 10s one_case new_database
}

@test "a process that is killed in its unlock does not end other connections" {
    is_long
    check 10s one_case killed_in_unlock
}

@test "a connection that has lost the database does not affect the commits of other processes" {
    is_long
    check 1s one_case neighbour_after_lost_database
}

@test "rule 8: a connection without the index cannot read after it has lost its lock" {
    is_long
    check 1s one_case lost_exclusive_reader
}

@test "no process joins a connection that has lost its exclusive lock" {
    is_long
    check 1s one_case lost_exclusive_writer
}

@test "rule 4: the commits of an exclusive connection are visible as soon as its lock has ended" {
    is_long
    check 10s one_case killed_exclusive_writer
}

@test "a failed exclusive lock on the database does not exclude other hosts" {
    is_long
    check 1s one_case failed_exclusive_lock
}

@test "a failed exclusive lock on the database leaves no shared lock" {
    check 1s one_case failed_first_lock
}

@test "a host waits only once for the creation of a database" {
    is_long
    check 10s one_case long_creation
}

@test "a host dies at each request of a commit, and another host writes" {
    is_long
    check 2s cuts dies writes
}

@test "a host dies at each request of a commit, and another host closes last" {
    is_long
    check 2s cuts dies closes
}

@test "a host is cut off at each request of a commit, and returns after another host has read" {
    is_long
    check 2s cuts returns reads
}

@test "a host is cut off at each request of a commit, and returns after another host has written" {
    is_long
    check 2s cuts returns writes
}

@test "a host is cut off at each request of a commit, and returns after another host has closed last" {
    is_long
    check 2s cuts returns closes
}

@test "a host dies at the last requests of a commit that extends the index" {
    is_long
    check 2s cuts_of_growth dies writes
}

@test "a host is cut off at the last requests of a commit that extends the index, and returns" {
    is_long
    check 2s cuts_of_growth returns writes
}

@test "the daemon crashes before each lock call of a commit" {
    is_long
    check 10s crashes commit
}

@test "the daemon crashes before each lock call of a commit that restarts the WAL" {
    is_long
    check 10s crashes restart
}

@test "the daemon crashes before each lock call of a checkpoint" {
    is_long
    check 10s crashes checkpoint
}
