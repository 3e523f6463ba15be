#!/usr/bin/env bats
# A full server that evicts files, and two mounts that have cached them.

load ../../lib/common
load ../../lib/expect

setup() { :; }

# two_mounts [ARGUMENT...]: starts a server with 8 MB and these arguments, and mounts it twice.
two_mounts() {
    setup_kvfs
    start_server --maxmemory 8M "$@"
    A=$T/a B=$T/b
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
    head -c 100000 /dev/zero >"$T/big"
}

@test "a full store rejects new data, and rm frees memory immediately" {
    two_mounts
    mkdir "$A/dir" "$A/dir/empty"
    for i in {1..100}; do cp "$T/big" "$A/dir/$i" 2>/dev/null || break; done
    [ "$i" -lt 100 ]
    exits 1 "No space left on device" cp "$T/big" "$B/new"
    rmdir "$B/dir/empty"
    for i in {1..10}; do
        rm "$B/dir/$i" "$A/dir/$((i + 20))"
        cp "$T/big" "$A/new-$i"
    done
}

used_bytes() { kv --json info memory | jq -en 'input | .memory.used_bytes'; }

@test "overwriting keys through a mount does not enlarge them" {
    [ -z "$SAN" ] || skip "a sanitizer has an allocator of its own"
    two_mounts
    mount_kvfs "$KV_STORE" "$T/writeback" -o writeback
    local size before pairs=()
    for size in {49..64}; do pairs+=("$size" "$(printf '%0*d' "$size" 0)"); done
    kv mset "${pairs[@]}"
    before=$(used_bytes)
    for size in {49..64}; do
        printf '%0*d' "$size" 1 1<>"$A/$size"
        printf '%0*d' "$size" 2 >"$A/$size"
        printf '%0*d' "$size" 3 >"$T/writeback/$size"
    done
    sync "$T/writeback"/*
    [ "$(used_bytes)" -eq "$before" ]
}

# read_hot_while_writing READER WRITER...: reads ten files between batches of writes that replace the cache twice.
read_hot_while_writing() {
    local round i
    for round in {1..32}; do
        cat "$1"/hot/{1..10} >/dev/null
        for i in {1..5}; do "${@:2}" "cold/$round-$i" <"$T/big"; done
    done
}

write_file() { cat >"$A/$1"; }

@test "files that a mount reads from its cache outlast keys and files that are not read" {
    two_mounts --maxmemory-policy allkeys-lru
    mkdir "$A"/{hot,cold}
    for i in {1..10}; do cp "$T/big" "$A/hot/$i"; done
    cp "$T/big" "$A/read-once"
    cat "$B/read-once" >/dev/null
    read_hot_while_writing "$B" kv set
    fails stat "$A/read-once"
    fails stat "$B/read-once"
    read_hot_while_writing "$B" write_file
    is "$(kv ls cold | wc -l)" sh -c "ls '$B/cold' | wc -l"
    fails stat "$B/cold/1-1"
    cmp "$T/big" "$B/cold/32-5"
    [ "$(kv ls cold | wc -l)" -gt 60 ]
}

@test "an embedded store keeps the files that are read, and stays full" {
    setup_kvfs
    A=$T/mnt
    head -c 100000 /dev/zero >"$T/big"
    mount_kvfs "$T/data" "$A" -o maxmemory=8mb,maxmemory-policy=allkeys-lru
    mkdir "$A"/{hot,cold}
    for i in {1..10}; do cp "$T/big" "$A/hot/$i"; done
    read_hot_while_writing "$A" write_file
    [ "$(kv -s "$T/data" ls cold | wc -l)" -gt 60 ]
}

# scan_keeps_the_order WRITER SCANNER: a store of 8 MB holds about 400 of these files.
scan_keeps_the_order() {
    local i
    mkdir "$1/c"
    for i in {1..480}; do printf '%20000s' '' >"$1/c/$i"; done
    cat "$2"/c/{301..480} >/dev/null
    # The oldest files come last, so they would be the newest if a scan counted.
    for i in {480..1}; do [ ! -e "$2/c/$i" ] || echo "$2/c/$i"; done | xargs getfattr -d --absolute-names
    du -s "$2" >/dev/null
    for i in {481..640}; do printf '%20000s' '' >"$1/c/$i"; done
    [ "$(seq 361 480 | grep -cvxFf <(kv ls c))" -le 4 ]
}

@test "a scan of attributes does not make old files outlast new ones" {
    two_mounts --maxmemory-policy allkeys-lru
    scan_keeps_the_order "$A" "$B"
}

@test "a scan of attributes is no use on an embedded store either" {
    setup_kvfs
    mount_kvfs "$T/data" "$T/mnt" -o maxmemory=8mb,maxmemory-policy=allkeys-lru
    KV_STORE=$T/data scan_keeps_the_order "$T/mnt" "$T/mnt"
}

@test "a mount without opens keeps the files that it reads from its cache" {
    two_mounts --maxmemory-policy allkeys-lru
    mount_kvfs "$KV_STORE" "$T/nolock" -o nolock
    mkdir "$A"/{hot,cold}
    for i in {1..10}; do cp "$T/big" "$A/hot/$i"; done
    read_hot_while_writing "$T/nolock" write_file
}

has_available_kib() { [ "$(df -k --output=avail "$B" | tail -n 1)" -ge "$1" ]; }

top_has() { kv --json top -n 1 -i 100ms | jq -en "input | $1"; }

@test "a full cache reports its space, hides its hit ratio, and counts only files that are needed again" {
    two_mounts --maxmemory-policy allkeys-lru
    mkdir "$A"/{cold,config}
    kv policy --evict never config
    head -c 2M /dev/zero >"$A/config/large"
    for i in {1..120}; do write_file "cold/$i" <"$T/big"; done
    read -r size used available < <(df -k --output=size,used,avail "$B" | tail -n 1)
    [ "$size" -ge 8000 ]
    [ "$used" -ge 7000 ]
    [ "$available" -ge 5800 ]
    [ "$available" -le 6144 ]
    wait_until has_available_kib 6000 # the evicted files are freed once both mounts have reported them as unused
    is '[true,0]' jq -c '.keyspace | [.misses > 0, .evicted_missed_percent]' < <(kv --json info keyspace)
    for i in {1..120}; do [ -e "$A/cold/$i" ] || write_file "cold/$i" <"$T/big"; done
    top_has '.shards[0].members[0].evicted_missed_ratio >= 0.4'
    (while kv exists config/large; do [ ! -e "$T/done" ] || break; done) >/dev/null 3>&- &
    wait_until top_has '[.totals, .shards[0].members[0]] | all(.hits_per_s > 0 and .hit_ratio == null)'
    touch "$T/done"
    wait $!
}

@test "unlinked files that are open do not count as available space" {
    two_mounts --maxmemory-policy allkeys-lru
    mkdir "$A/cold"
    for i in {1..100}; do
        exec {held}>"$A/held"
        head -c 40000 /dev/zero >&"$held"
        rm "$A/held"
    done
    for i in {1..150}; do write_file "cold/$i" <"$T/big"; done
    fails has_available_kib 4400
    for ((i = held; i > held - 100; i--)); do exec {i}>&-; done
}

@test "a file that cannot fit fails, and evicts less than half of the cache" {
    two_mounts --maxmemory-policy allkeys-lru
    for i in {1..100}; do cp "$T/big" "$A/$i"; done
    before=$(kv ls | wc -l)
    exits 1 "No space left on device" dd if=/dev/zero of="$B/huge" bs=64k count=200
    [ $((2 * ($(kv ls | wc -l) - 1))) -gt "$before" ]
    rm "$B/huge"
    fallocate -l 1M "$A/allocated"
    wait_until grep -q "would displace too much" "$T/server.log"
    kv policy --evict never /
    exits 1 "No space left on device" dd if=/dev/zero of="$B/huge" bs=64k count=200
    wait_until grep -q "below user.kv.evict=never" "$T/server.log"
}

@test "the settings of a directory work on a mount, and survive a restart and a dump" {
    two_mounts --maxmemory-policy allkeys-lru --dir "$BATS_TEST_TMPDIR/data"
    mkdir -p "$A"/{config,repos/one/objects,sessions/web}
    setfattr -n user.kv.evict -v never "$A/config"
    kv policy --evict unit repos
    kv policy --default-ttl 1h sessions
    exits 1 "Invalid argument" setfattr -n user.kv.evict -v sometimes "$A/config"
    exits 2 "takes never, unit, entries, or inherit" kv policy --evict sometimes config
    is unit getfattr --absolute-names --only-values -n user.kv.evict "$B/repos"
    echo old >"$A/sessions/web/id"
    kv persist sessions/web/id
    sed -i s/old/new/ "$B/sessions/web/id"
    [ "$(kv ttl sessions/web/id)" -gt 3500 ]
    echo value >"$A/config/app"
    cp "$T/big" "$A/repos/one/objects/pack"
    echo ref >"$A/repos/one/HEAD"
    kv dump -q "$T/dump"
    kv snapshot -w
    stop_server
    start_server --maxmemory 8M --maxmemory-policy allkeys-lru --dir "$T/data"
    for i in {1..200}; do cp "$T/big" "$A/$i"; done
    is value cat "$B/config/app"
    is "" ls "$B/repos"
    rm -r "${A:?}"/{config,repos,sessions}
    kv load -q --merge "$T/dump"
    is $'evict: not set\ndefault-ttl: 1h (from sessions)\nset: not set\nlimit: not set' kv policy sessions/web
    is never jq -r .evict.value < <(kv policy --json config/)
    kv policy --evict inherit config
    is null jq -r .evict < <(kv policy --json config)
}

@test "an embedded store has its own memory limit, which df and .kvfs/config show" {
    setup_kvfs
    M=$T/mnt
    head -c 100000 /dev/zero >"$T/big"
    mount_kvfs "$T/data" "$M" -o maxmemory=8mb
    grep -qx 'maxmemory: 8mb' "$M/.kvfs/config"
    exits 0 '^ *8M$' df -BM --output=size "$M"
    for i in {1..100}; do cp "$T/big" "$M/$i" 2>/dev/null || break; done
    [ "$i" -lt 100 ]
    exits 1 "No space left on device" cp "$T/big" "$M/new"
    rm "$M"/{1..5}
    cp "$T/big" "$M/new"
    umount_kvfs "$M"
    exits 1 "maxmemory takes a size of at least 1mb" kvfs "$T/data" "$M" -o maxmemory=much
    exits 1 "maxmemory-policy takes noeviction, " kvfs "$T/data" "$M" -o maxmemory-policy=some
}

@test "an embedded store with an eviction policy evicts files, and they disappear from the mount" {
    setup_kvfs
    M=$T/mnt
    head -c 100000 /dev/zero >"$T/big"
    mount_kvfs "$T/data" "$M" -o maxmemory=8mb,maxmemory-policy=allkeys-lru
    export KV_STORE=$T/data
    for i in {1..200}; do
        cp "$T/big" "$M/$i"
        stat "$M/$i" >"$T/last.out" # make the kernel cache the file
    done
    is "$(kv ls | sort)" ls "$M"
    for i in {1..200}; do
        if kv stat "$i" >"$T/last.out" 2>&1; then is 100000 stat -c %s "$M/$i"; else fails stat "$M/$i"; fi
    done
}
