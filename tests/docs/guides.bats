#!/usr/bin/env bats
# Runs the guides' commands as they are written, on the tutorial's store. tests/systemd/run does so as an ordinary user.

load ../lib/common
load store_hosts

# follow_tutorial [SPARE_HOST...]
follow_tutorial() {
    local host
    tolerate_stalls 5s 10s # no guide waits for a failover
    start_store "$@"
    follow tutorial.md '4. Mount the store'
    # The guides need Debian's Python, for its modules.
    for host in a b; do run_on $host 'ln -s /usr/bin/python3 /run/bin && mkdir /run/kvproxy'; done
}

follow_guide() {
    local host
    for host in a b; do save_programs "$1" $host; done
    follow "$@"
}

@test "the guides for users work" {
    follow_tutorial d
    follow_guide concepts.md
    follow_guide mounting.md
    follow_guide files.md
    follow_guide programs.md
    follow_guide operating/from-redis.md
    follow_guide operating/cache.md
}

@test "the guides for operators work" {
    follow_tutorial
    follow_guide operating/access.md 'A user for an application'
    follow_guide operating/clusters.md
    follow_guide operating/backup.md
    wait_until store_is_healthy
    follow_guide operating/monitoring.md
    follow_guide operating/recovery.md 'One lost disk'
    wait_until store_is_healthy
    run_on c 'grep -x "the plan" /mnt/kv/projects/plan.txt'
}
