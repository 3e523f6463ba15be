#!/usr/bin/env bats
# Two mounts and kv share one server, and a write by any of them is visible to the others immediately. These tests never
# wait, so a stale result is a failure.

load ../../lib/common
load ../../lib/expect

setup() {
    setup_kvfs
    start_server --listen 127.0.0.1:0
    A=$T/a B=$T/b
    # One mount uses the Unix socket, and the other uses TCP.
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$(tcp_address)" "$B"
}

@test "a file written on one mount can be read on the other" {
    echo one >"$A/file"
    is one cat "$B/file"
    is one kv get file
    echo two >"$B/file"
    is two cat "$A/file"
    kv set file three
    is three cat "$A/file"
    is three cat "$B/file"
}

@test "a cached file is updated when another client writes it" {
    local i
    for i in {1..30}; do
        echo "value $i" >"$A/file"
        file_is "$B/file" "value $i"
        echo "longer value $i" >"$B/file"
        file_is "$A/file" "longer value $i"
        kv set file "$i"
        file_is "$A/file" "$i"
        file_is "$B/file" "$i"
        [ "$(stat -c %s "$A/file")" -eq ${#i} ]
    done
}

@test "a write of the same length within one clock tick is visible" {
    local i
    kv set file 0000
    for i in {1000..1050}; do
        kv set file "$i"
        [ "$(<"$A/file")" = "$i" ]
        [ "$(<"$B/file")" = "$i" ]
    done
}

@test "a negative lookup is invalidated when another client creates the file" {
    exits 1 'No such file' cat "$B/dir/file"
    mkdir "$A/dir"
    exits 1 'No such file' cat "$B/dir/file"
    echo v >"$A/dir/file"
    is v cat "$B/dir/file"
    exits 1 'No such file' cat "$A/by-kv"
    kv set by-kv v
    is v cat "$A/by-kv"
}

@test "a name removed or renamed on one mount disappears from the other" {
    echo v >"$A/file"
    cat "$B/file"
    rm "$A/file"
    [ ! -e "$B/file" ]
    mkdir -p "$A/dir/sub"
    echo v >"$A/dir/sub/file"
    cat "$B/dir/sub/file"
    mv "$A/dir" "$A/moved"
    exits 1 'No such file' cat "$B/dir/sub/file"
    is v cat "$B/moved/sub/file"
    kv mv moved back
    is v cat "$A/back/sub/file"
    [ ! -e "$A/moved" ]
    [ ! -e "$B/moved" ]
}

@test "both mounts and kv list the same names" {
    local i
    for i in {1..20}; do
        : >"$A/a-$i"
        : >"$B/b-$i"
        kv set "kv-$i" v
        [ "$(ls "$A" | wc -l)" -eq $((3 * i)) ]
        [ "$(ls "$B" | wc -l)" -eq $((3 * i)) ]
        [ "$(kv ls | wc -l)" -eq $((3 * i)) ]
    done
    diff <(ls -A "$A") <(ls -A "$B")
    rm "$B"/a-*
    is 40 bash -c "ls '$A' | wc -l"
}

@test "attributes and extended attributes set on one mount are visible on the other" {
    : >"$A/file"
    stat "$B/file"
    chmod 4711 "$A/file"
    is 4711 stat -c %a "$B/file"
    touch -d '2020-02-02 02:02:02 UTC' "$B/file"
    is 1580608922 stat -c %Y "$A/file"
    truncate -s 1000 "$A/file"
    is 1000 stat -c %s "$B/file"
    setfattr -n user.who -v A "$A/file"
    is A getfattr --only-values -n user.who "$B/file"
    setfattr -n user.who -v B "$B/file"
    is B getfattr --only-values -n user.who "$A/file"
}

@test "set-user-ID set on one mount is cleared by a chown or a user's write on the other" {
    local change
    needs_root "to change owners and switch users"
    A=$T/for-all
    mount_kvfs "$KV_STORE" "$A" -o allow_other
    for change in "os.write(5, b'x')" "os.ftruncate(5, 3)" "os.posix_fallocate(5, 0, 9)" "os.copy_file_range(5, 5, 2, 0, 4)" \
        "os.write(6, b'x')" chown; do
        rm -f "$A/file"
        echo content >"$A/file"
        exec 5<>"$A/file" 6>>"$A/file"
        chmod 6755 "$B/file"
        if [ "$change" = chown ]; then
            chown 60001 "$A/file"
        else
            setpriv --reuid=60001 --clear-groups /usr/bin/python3 -c "import os; $change"
        fi
        exec 5>&- 6>&-
        is 755 stat -c %a "$A/file"
        is 755 stat -c %a "$B/file"
    done
}

@test "after a chown on the other mount, the former owner cannot change attributes through an open descriptor" {
    local change
    needs_root "to change owners and switch users"
    A=$T/for-all
    mount_kvfs "$KV_STORE" "$A" -o allow_other
    echo content >"$A/file"
    chown 60001 "$A/file"
    exec 5<"$A/file"
    setpriv --reuid=60001 --clear-groups /usr/bin/python3 -c 'import os; os.fchmod(5, 0o700)'
    chown 0 "$B/file"
    for change in "fchmod(5, 0o4777)" "fchown(5, -1, 60001)" "utime(5, (1, 1))" "removexattr(5, 'system.posix_acl_access')" \
        "setxattr(5, 'system.posix_acl_access', bytes.fromhex('0200000001000700ffffffff04000700ffffffff20000700ffffffff'))"; do
        run setpriv --reuid=60001 --regid=60001 --clear-groups /usr/bin/python3 -c "import os; os.$change"
        [[ $output == *"not permitted"* ]]
    done
    if setpriv --reuid=60001 --regid=60001 --clear-groups unshare -Ur true; then
        run setpriv --reuid=60001 --regid=60001 --clear-groups unshare -Ur /usr/bin/python3 -c "import os; os.fchmod(5, 0o4777)"
        [[ $output == *"not permitted"* ]]
    fi
    is "700 0 0" stat -c "%a %u %g" "$A/file"
    chown 60001 "$B/file"
    is 60001 stat -c %u "$A/file"
    setpriv --reuid=60001 --regid=60001 --clear-groups /usr/bin/python3 -c "import os; os.fchmod(5, 0o2755)"
    exec 5<&-
    is 755 stat -c %a "$A/file"
}

@test "a chown on the other mount applies immediately to chmod, setfacl, link and sticky directories" {
    local owner try
    needs_root "to change owners and switch users"
    A=$T/for-all
    mount_kvfs "$KV_STORE" "$A" -o allow_other
    mkdir -m 1777 "$A/tmp"
    cd "$A/tmp"
    for try in "os.chmod('file', 0o640)" "os.chown('file', -1, 60001)" "os.utime('file', (1, 1))" "os.link('file', 'second')" \
        "os.setxattr('file', 'system.posix_acl_access', bytes([2, 0, 0, 0]))" \
        "os.rename('file', 'second')" "os.unlink('file')"; do
        [[ $try != os.link* || $(</proc/sys/fs/protected_hardlinks) == 1 ]] || continue
        for owner in 60001 60002; do
            rm -f file second
            : >file
            chown $((60003 - owner + 60000)) file
            stat file
            chown "$owner" "$B/tmp/file" "$B/tmp"
            is "$A/tmp" /bin/pwd
            run setpriv --reuid=60001 --regid=60001 --clear-groups /usr/bin/python3 -c "import os; $try"
            [ "$owner" -eq 60001 ] || [[ $output == *"not permitted"* ]]
            [ "$owner" -ne 60001 ] || [ "$status" -eq 0 ]
        done
    done
}

@test "a chown on one mount preserves a mode set concurrently on the other" {
    is_long
    needs_root "to change owners"
    touch "$A/file"
    chmod 4755 "$A/file"
    /usr/bin/python3 - "$A/file" 3>&- <<'CODE' &
import os, sys
while os.stat(sys.argv[1]).st_size == 0:
    os.chown(sys.argv[1], 0, 0)
CODE
    local chowner=$! round
    for round in {1..100}; do
        chmod 755 "$B/file"
        chmod 600 "$B/file"
        is 600 stat -c %a "$B/file"
    done
    echo end >"$B/file"
    wait $chowner
}

@test "another user cannot hard-link a file that the other mount has made set-user-ID" {
    needs_root "to switch users"
    [ "$(cat /proc/sys/fs/protected_hardlinks)" = 1 ] || skip "fs.protected_hardlinks is off"
    A=$T/for-all
    mount_kvfs "$KV_STORE" "$A" -o allow_other
    mkdir -m 777 "$A/dir"
    cd "$A/dir"
    : >file
    chmod 777 file
    stat file
    chmod 4777 "$B/dir/file"
    exits 1 'not permitted' setpriv --reuid=60001 --clear-groups ln -L file link
}

@test "an open descriptor sees the other mount's writes" {
    echo first >"$A/file"
    exec 5<"$B/file"
    is first head -c 100 <&5
    echo second-and-longer >>"$A/file"
    is $'first\nsecond-and-longer' cat /proc/self/fd/5 5<&5
    # The new data is also visible from the descriptor's current offset.
    is second-and-longer cat <&5
    exec 5<&-
}

@test "appends through open descriptors on both mounts lose no lines" {
    local i
    exec 5>>"$A/log" 6>>"$B/log"
    for i in {1..50}; do
        echo "a $i" >&5
        echo "b $i" >&6
        kv append log "kv $i"$'\n'
    done
    exec 5>&- 6>&-
    is 150 bash -c "sort -u '$A/log' | wc -l"
    is 150 bash -c "kv get log | sort -u | wc -l"
}

@test "an inode number is the same on both mounts, and is not reused" {
    local id
    echo v >"$A/file"
    id=$(stat -c %i "$A/file")
    is "$id" stat -c %i "$B/file"
    rm "$B/file"
    echo v >"$B/file"
    [ "$(stat -c %i "$A/file")" != "$id" ]
}

@test "an open file stays readable after the other mount renames it" {
    echo content >"$A/file"
    exec 5<"$B/file"
    mv "$A/file" "$A/renamed"
    is content cat /proc/self/fd/5 5<&5
    exec 5<&-
}

@test "an open file survives an unlink on the same mount" {
    echo content >"$A/file"
    exec 5<"$A/file"
    rm "$A/file"
    [ ! -e "$B/file" ]
    is content cat <&5
    exec 5<&-
}

@test "an exclusive create succeeds on exactly one mount" {
    local i a b
    for i in {1..20}; do
        (set -C && : >"$A/lock-$i") 2>/dev/null 3>&- &
        a=$!
        (set -C && : >"$B/lock-$i") 2>/dev/null 3>&- &
        b=$!
        got=0
        wait "$a" && got=$((got + 1))
        wait "$b" && got=$((got + 1))
        [ "$got" -eq 1 ]
    done
}

@test "a git repository created on one mount can be cloned on the other" {
    export HOME=$T/home GIT_CONFIG_NOSYSTEM=1
    mkdir "$HOME" "$A/repository"
    git -C "$A/repository" init -q -b main
    echo content >"$A/repository/file"
    git -C "$A/repository" add file
    git -C "$A/repository" -c user.name=T -c user.email=t@example.org commit -qm first
    git clone -q "$B/repository" "$B/clone"
    git -C "$B/clone" fsck --strict --full
    is '' git -C "$A/clone" status --porcelain
}
