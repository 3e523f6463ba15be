#!/usr/bin/env bats
# make cluster and make stop, in a copy of their scripts.

load ../lib
load ../expect

@test "what make cluster suggests works, and make stop leaves nothing" {
    [ -z "${KV_NO_MOUNT:-}" ] || skip "$KV_NO_MOUNT"
    cp -r "$KV_TOP/scripts" "$T"
    cd "$T"
    says 0 'kill -9' scripts/cluster 3>&-
    for i in {1..30}; do
        echo "$i" >>mnt/count
        [ "$i" != 10 ] || kill -9 "$(scripts/cluster primary)"
    done
    is "$(seq 30)" kv -s "$(cat cluster/store)" get count
    says 0 'Three nodes' scripts/cluster 3>&-
    says 0 'Ended 6' scripts/stop
    [ ! -e mnt ]
    says 0 'Three nodes' scripts/cluster 3>&-
    is "$(seq 30)" cat mnt/count
    scripts/stop
    wait_until is '' bash -c ". '$KV_TOP/tests/cleanup.bash'; processes_of '$T' | xargs -r ps -o comm= -p | grep ^kv || true"
}
