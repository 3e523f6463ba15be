#!/usr/bin/env bats
# What kv top, kv du and df show for a cache with a bucket. The faults are real.

load ../lib/common
load ../lib/expect
load ../lib/bucket

teardown() {
    [ -z "${TOP_PID:-}" ] || kill "$TOP_PID"
    teardown_kvfs
}

start_with_cold_file() {
    start_bucket_server
    head -c 1M /dev/urandom | kv set cold
    make_cold
}

# fill DIRECTORY: writes 20 MiB, which is more than the memory.
fill() { for i in {1..20}; do head -c 1M /dev/urandom | kv set "$1/$i" || return; done; }

status_has() { kv top --json -n 1 -i 100ms | tee "$T/status" | jq -en "input | $1" >/dev/null; }

# finds KIND PATTERN: the only finding, apart from the test machine's disk, has this kind, and its words match.
finds() {
    wait_until status_has "[.findings[] | select(.kind != \"disk-almost-full\")] |
        map(.kind) == [\"$1\"] and (.[0] | .text + \" \" + .remedy | test(\"$2\"))" || { cat "$T/status" && return 1; }
}

@test "kv top and kv du show both bounds, and only with a bucket" {
    start_cache_server
    status_has 'has("buckets") | not'
    is false jq 'has("store")' < <(kv du --json)
    kv du | grep -E '^ +MEMORY +SHARE'

    kv config set bucket "$T/bucket" max-size 256mb
    fill dir
    kv top -n 1 -i 100ms | tee "$T/frame"
    grep -E '^memory .* of 16.0 MiB' "$T/frame"
    grep -E '/bucket.* ok +2[0-9.]+ MiB +256.0 MiB ' "$T/frame"
    kv du | tee "$T/du"
    grep -E '^ +SIZE +SHARE' "$T/du"
    grep -E '^ +2[0-9.]+ MiB +256.0 MiB +memory and bucket' "$T/du"
    grep -E ' 16.0 MiB +memory \(maxmemory\)' "$T/du"
    is true jq '.store | .size_bytes >= 20 * 1048576 and .memory_bytes < .max_memory_bytes' < <(kv du --json)
}

@test "kv top shows the latency of uploads and fetches" {
    is_long
    start_bucket_server
    kv top --json -i 100ms >"$T/statuses" 3>&- &
    TOP_PID=$!
    wait_until grep -q buckets "$T/statuses"

    fill dir
    make_cold
    kv get dir/1 >/dev/null
    for field in puts_per_s put_p99_us gets_per_s get_p99_us; do
        wait_until jq -en "any(inputs; .buckets[0].$field > 0)" "$T/statuses"
    done
}

@test "an outage of the bucket is one finding, which ends with it" {
    is_long
    start_with_cold_file
    mv "$T/bucket" "$T/unmounted"
    fails kv get cold
    finds bucket-failed 'is missing[.] Mount its disk'
    status_has '.health == "danger" and .buckets[0].errors > 0'

    mv "$T/unmounted" "$T/bucket"
    wait_until status_has '.buckets[0].state == "ok" and all(.findings[]; .kind != "bucket-failed")'
}

@test "a lost object is a finding" {
    start_with_cold_file
    bucket_objects | xargs rm
    fails kv get cold
    finds objects-lost 'missing or damaged in the bucket'
}

@test "data below never that does not fit in memory is a finding, until maxmemory is raised" {
    is_long
    start_bucket_server
    fill kept
    make_cold
    kv policy --evict never kept
    finds never-in-bucket 'maxmemory SIZE'

    kv config set maxmemory 64mb
    wait_until status_has 'all(.findings[]; .kind != "never-in-bucket")'
}

@test "small files that fill the memory are a finding, and df counts only the inodes that fit there" {
    is_long
    start_bucket_server
    mount_kvfs "$KV_STORE" "$T/mount"
    read -r bytes inodes < <(df -B1 --output=size,itotal "$T/mount" | tail -n 1)
    [ "$bytes" = $((256 << 20)) ]
    [ "$inodes" -le $(((16 << 20) / 256)) ]

    mkdir "$T/mount/limited"
    kv policy --limit 100mb limited
    read -r bytes inodes < <(df -B1 --output=size,itotal "$T/mount/limited" | tail -n 1)
    [ "$bytes" = $((100 << 20)) ]
    [ "$inodes" -le $(((16 << 20) / 256)) ]

    head -c 16M /dev/urandom | split -b 3000 -a 4 - "$T/mount/small"
    finds memory-too-small 'long before its max-size of 256.0 MiB.*maxmemory SIZE'
}
