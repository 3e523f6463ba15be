#!/usr/bin/env bats
# A mount of a shard in which one member restarts with an empty disk.

load ../../lib/common
load ../../lib/expect
load ../../lib/shard

setup() { setup_nodes; }

teardown() { teardown_nodes; }

@test "a mount leaves no state on an emptied node that it rejects, so the node can rejoin" {
    start_node a
    start_node b --replica-of "$(address_of a)"
    wait_until in_sync a b
    mount_kvfs "kv://$(address_of a)" "$T/mnt"
    echo kept >"$T/mnt/file"
    kill_node a
    rm -r "$T/a"
    start_node a
    # After the first second, the mount tries one node at a time, and each node at least once a second.
    sleep 2.5
    on b promote --force
    is kept cat "$T/mnt/file"
    kill_node a
    start_node a --replica-of "$(address_of b)"
    wait_until in_sync b a
}
