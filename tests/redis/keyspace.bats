#!/usr/bin/env bats
# Redis keys as a tree: a key beside the keys below it, transient directories, and the commands on a whole database.

load ../lib/common
load ../lib/expect
load ../lib/redis

start() {
    start_server "$@"
    use_redis_at "$T/s.sock"
}

# replies COMMAND...: sends the commands on one connection, and prints the replies on one line.
replies() { printf '%s\n' "$@" | rcli | grep . | paste -sd' '; }

# keys [ARGUMENT...] PATTERN and scan [ARGUMENT...] print sorted keys on one line.
keys() { rcli "${@:1:$#-1}" keys "${*: -1}" | sort | paste -sd' '; }

scan() { rcli "$@" --scan | sort | paste -sd' '; }

# fill FORMAT COUNT [ARGUMENT...]: sets the keys that `seq -f` prints.
fill() { seq -f "set $1 v" "$2" | rcli "${@:3}" --pipe >/dev/null; }

# prints EXPECTED FUNCTION...: like `is`, which cannot run a shell function.
prints() { diff <(echo "$1") <("${@:2}"); }

is_gone() { exits 1 ENOENT kv stat "$1"; }

@test "a key and the keys below it exist together, and their directories go with them" {
    start
    prints 'OK OK OK 1 2 3' replies 'set a 1 ex 1000' 'set a/b/c 3' 'set a/b 2' 'get a' 'get a/b' 'get a/b/c'
    [ "$(rcli ttl a)" -gt 0 ]
    is 1 kv get a/@value
    prints 'a a/b a/b/c' keys '*'
    prints 'a a/b a/b/c' scan
    prints 'a/b a/b/c' keys 'a/*'
    prints 'OK 1 0 1 2' replies 'rename a/b/c a/b/c/d' 'copy a/b x/y' 'renamenx a x/y' 'move a 3' 'get x/y'
    prints 'a/b a/b/c/d x/y' keys '*'
    kv mkdir made
    prints 'OK 4 OK 1' replies 'set made/d/k v' 'del a/b a/b/c/d x/y made/d/k' 'select 3' 'del a'
    is '' kv ls made
    is_gone a
    is_gone x
    is_gone @db3
}

@test "only a setting allows a flush of the root" {
    is_long
    start
    fill 'k%g' 3 -n 2
    kv set d/file v
    rcli flushall | grep -q 'redis-allow-flush'
    rcli flushdb | grep -q 'redis-allow-flush'
    prints 'OK 3 OK 0 OK' replies 'select 2' dbsize flushdb dbsize 'set k v'
    kv config set redis-allow-flush yes
    prints '1 OK 0 OK 1 OK 0' replies dbsize flushdb dbsize 'select 2' dbsize flushall dbsize
    is '' kv ls
}

@test "a file that moves to @value keeps its links, its open descriptors, its locks and its watchers" {
    is_long
    start
    mount_kvfs "$KV_STORE" "$T/mnt"
    printf one >"$T/mnt/a"
    ln "$T/mnt/a" "$T/mnt/link"
    exec 7>>"$T/mnt/a"
    flock 7
    /usr/bin/python3 - <<'END'
import os, redis
watcher, other = (redis.Redis(unix_socket_path=os.environ["REDIS_SOCKET"]) for _ in range(2))
with watcher.pipeline() as pipe:
    pipe.watch("a")
    other.set("a/b", "2")
    pipe.multi()
    assert pipe.get("a").execute() == [b"one"]
END
    fails flock -n "$T/mnt/a/@value" true
    printf two >&7
    exec 7>&-
    is onetwo rcli get a
    is onetwo cat "$T/mnt/a/@value"
    is '@value b' echo "$(cd "$T/mnt/a" && echo *)"
    prints 'a a/b link' scan
    prints '3 OK 2' replies dbsize 'rename link a' dbsize
    kv config set redis-allow-flush yes
    is OK rcli flushall
    [ ! -e "$T/mnt/a/b" ]
    is '' ls "$T/mnt"
}

@test "a key is a file again once the keys below it are gone, unless its directory must stay" {
    is_long
    start
    mount_kvfs "$KV_STORE" "$T/mnt"
    printf one >"$T/mnt/a"
    exec 7>>"$T/mnt/a"
    prints '1 OK' replies 'expire a 1000' 'mset a/b/c v used 2 used/k v own 3 own/k v timed 4 timed/k v'
    is OK rcli -n 1 set k v
    kv set @db1/@value 5
    kv expire timed 1000s
    chmod 700 "$T/mnt/own"
    exec 8<"$T/mnt/used"
    is one cat "$T/mnt/a/@value"
    is 1 rcli -n 1 del k
    prints '4 OK OK' replies 'del used/k own/k timed/k a/b/c' 'set b 6' 'set b/k v px 1'
    prints 'OK 1 OK' replies 'set late/k v' 'del late/k' 'set late 7'
    local key
    for key in a b late; do wait_until test -f "$T/mnt/$key"; done
    printf two >&7
    exec 7>&-
    is onetwo67 cat "$T/mnt"/{a,b,late}
    [ "$(rcli ttl a)" -gt 0 ]
    is 2345 cat "$T/mnt"/{used,own,timed,@db1}/@value
    exec 8<&-
    wait_until test -f "$T/mnt/used"
    prints 'a b late own timed used' keys '*'
}

@test "a key becomes a file after a restart, but not above another user's prefix" {
    is_long
    echo secret >"$T/password"
    echo word | kv passwd alice write=shared/lock >"$T/users"
    chmod 600 "$T/password" "$T/users"
    export KV_PASSWORD=secret
    start --dir "$T/data" --password-file "$T/password" --users "$T/users"
    prints 'OK OK 2' replies 'auth secret' 'mset shared 1 shared/lock v a 2 a/b/c v' 'del shared/lock a/b/c'
    wait_until kv get a
    is 1 kv get shared/@value
    kv snapshot
    kill_server
    start_server --dir "$T/data" --password-file "$T/password"
    wait_until kv get shared
}

@test "a directory that a user has renamed is no longer transient" {
    start
    is OK rcli set old/below/k v
    kv mv old new
    is 1 rcli del new/below/k
    is_gone new/below
    kv stat new
}

@test "a database's directory does not count toward the depth of a prefix" {
    start
    prints 'OK OK OK OK' replies 'set @other/a/k v' 'select 1' 'set a/b/k v' 'set c/k v'
    kv --json prefixes | is_json 'sorted(row["prefix"] for row in v) == ["@db1/a/", "@db1/c/", "@other/"]'
}

@test "a transient directory goes when a key client or expiry empties it, unless it is in use" {
    is_long
    start
    mount_kvfs "$KV_STORE" "$T/mnt"
    prints 'OK OK OK OK' replies 'set used/k v' 'set a/b/k v' 'mset shared/1 v shared/2 v' 'set old/k v px 1'
    is '' getfattr -d -m - "$T/mnt/a"
    exec 7<"$T/mnt/used"
    is 1 rcli del used/k
    kv del a/b/k
    rm "$T/mnt/shared/1"
    is 1 rcli del shared/2
    local dir
    for dir in a shared old; do wait_until is_gone "$dir"; done
    [ -d "$T/mnt/used" ]
    exec 7<&-
    wait_until test ! -e "$T/mnt/used"
}

# sweep: returns when the node has removed the empty transient directories. The second round follows a whole pass.
sweep() {
    for _ in 1 2; do
        prints 'OK 1' replies 'set swept/k v' 'del swept/k'
        wait_until is_gone swept
    done
}

@test "a directory stays if a mount empties it, and its name can still be a key" {
    start
    mount_kvfs "$KV_STORE" "$T/mnt"
    is OK rcli mset rm/k v mv/k v rmdir/d/k v tree/d/k v
    rm "$T/mnt/rm/k"
    mv "$T/mnt/mv/k" "$T/mnt/k"
    rm -r "$T/mnt/rmdir/d" "$T/mnt/tree"
    sweep
    is $'k\nmv\nrm\nrmdir' ls "$T/mnt"
    prints '1 0 OK v' replies dbsize 'exists rm' 'set rm v' 'get rm'
}

@test "a directory stays if a mount leaves only its own value in it" {
    start
    mount_kvfs "$KV_STORE" "$T/mnt"
    prints 'OK OK' replies 'set q v' 'set q/1 v'
    rm "$T/mnt/q/1"
    sweep
    is @value ls "$T/mnt/q"
    is v rcli get q
}

@test "a directory stays while a mount names it in the option notify" {
    is_long
    start --listen 127.0.0.1:0
    kv mkdir app
    mount_kvfs "$KV_STORE" "$T/mnt" -o notify=inbox,notify=/
    mount_kvfs "$(grep -o 'kv://[^ ]*' "$T/server.out")/app" "$T/app" -o notify=jobs/new
    prints 'OK 3' replies 'mset inbox/k v inbox/below/k v app/jobs/new/k v' 'del inbox/k inbox/below/k app/jobs/new/k'
    sweep
    is_gone inbox/below
    kv stat inbox
    kv stat app/jobs/new
    umount_kvfs "$T/app"
    wait_until is_gone app/jobs
}

@test "directories stay transient, and keys stay counted, after a restart and a dump" {
    is_long
    start --dir "$T/data"
    prints 'OK OK' replies 'set snapshot/d/k v' 'set dump/d/k v'
    kv snapshot
    is OK rcli set log/d/k v
    kv mkdir made
    kill_server
    start_server --dir "$T/data"
    prints '3 2' replies dbsize 'del snapshot/d/k log/d/k'
    is_gone snapshot
    is_gone log
    kv dump -q "$T/dump"
    stop_server
    start_server
    kv load -q "$T/dump"
    prints 'OK 2' replies 'set made/k v' 'del dump/d/k made/k'
    is_gone dump
    kv stat made
}

@test "large databases are listed, counted and flushed in pages" {
    is_long
    start --redis-allow-flush=yes
    fill 'k%g' 30000
    fill 'd/%g/k' 30000
    fill 'other%g' 2000 -n 1
    prints '60000 d/77/k' replies dbsize 'keys d/77/*'
    { seq -f 'k%g' 30000 && seq -f 'd/%g/k' 30000; } | sort >"$T/expected"
    rcli keys '*' | sort | cmp - "$T/expected"
    grep -qxF "$(rcli randomkey)" "$T/expected"
    is 2000 wc -w < <(scan -n 1)
    [ "$(rcli scan 0 match nothing count 1000000 | head -1)" != 0 ]
    [[ $(replies multi 'keys *' exec multi flushdb exec dbsize) == *'outside MULTI'*'outside MULTI 60000' ]]
    /usr/bin/python3 - "$T/expected" <<'END'
import os, redis, sys
client = redis.Redis(unix_socket_path=os.environ["REDIS_SOCKET"], decode_responses=True)
cursor, seen, number = None, [], 0
while cursor != 0:
    cursor, page = client.scan(cursor or 0, count=500)
    assert cursor < 2**53
    seen += page
    client.mset({f"k{number + i}/below": "v" for i in range(1, 20)})
    number += 20
assert sorted(key for key in seen if not key.endswith("below")) == sorted(open(sys.argv[1]).read().split())
listed, _, flushed, left = client.pipeline(transaction=False).keys("k7").delete("k7").flushdb().dbsize().execute()
assert (listed, flushed, left) == (["k7"], True, 0)
END
    is 2000 rcli -n 1 dbsize
}

@test "a user sees, moves and flushes only what the permissions allow" {
    is_long
    echo secret >"$T/password"
    echo word | kv passwd alice write=app/own read=app/shared write=app/shared/sub write=@db1 >"$T/users"
    chmod 600 "$T/password" "$T/users"
    start --password-file "$T/password" --users "$T/users" --redis-allow-flush=yes
    prints 'OK OK' replies 'auth secret' 'mset app/own 1 app/shared 2 app/hidden 3 top 4'
    fill 'hidden%g' 20 --pass secret --no-auth-warning # too many for SCAN to walk the tree instead
    local alice=(--user alice --pass word --no-auth-warning)
    prints 'OK OK 1 3' replies 'auth alice word' 'set app/own/k v' 'get app/own' dbsize
    prints 'app/own app/own/k app/shared' keys "${alice[@]}" '*'
    prints 'app/own app/own/k app/shared' scan "${alice[@]}"
    local command
    for command in 'set app/shared/sub v' flushdb flushall 'move app/own 2' 'copy app/own x db 2' 'rename app/own top'; do
        [[ $(replies 'auth alice word' "$command") == 'OK NOPERM'* ]]
    done
    prints 'OK 1 OK OK 0' replies 'auth alice word' 'move app/own 1' 'select 1' flushdb dbsize
}

@test "eviction leaves no transient directories, and a full store can be flushed" {
    is_long
    start --maxmemory 4mb --maxmemory-policy allkeys-lru
    fill 'page/%g/body' 25000 -n 1
    [ "$(rcli -n 1 dbsize)" -lt 25000 ]
    has_no_empty_page() { [ "$(kv ls @db1/page | wc -l)" = "$(rcli -n 1 dbsize)" ]; }
    wait_until has_no_empty_page
    kv config set maxmemory-policy noeviction
    fill 'more/%g/body' 2000 -n 1 2>/dev/null || true
    [[ $(rcli -n 1 set x/y/z "$(printf '%9000s' v)") == OOM* ]]
    prints 'OK OK 0' replies 'select 1' flushdb dbsize
    accepts_writes() { [ "$(rcli -n 1 set x/y/z v)" = OK ]; }
    wait_until accepts_writes
}

@test "an embedded mount sees moves to @value, removed directories and flushes" {
    is_long
    mount_kvfs "$T/data" "$T/mnt" -o redis-allow-flush=yes
    export KV_STORE=$T/data
    use_redis_at "$(find "$T/data" -type s)"
    echo one >"$T/mnt/a"
    prints 'OK OK OK' replies 'set a/b v' 'set used/k v' 'set gone/k v'
    is one cat "$T/mnt/a/@value"
    exec 7<"$T/mnt/used"
    is 2 rcli del used/k gone/k
    wait_until test ! -e "$T/mnt/gone"
    [ -d "$T/mnt/used" ]
    exec 7<"$T/mnt/a/b"
    is OK rcli flushall
    [ ! -e "$T/mnt/a/b" ]
    is v cat <&7
    exec 7<&-
}
