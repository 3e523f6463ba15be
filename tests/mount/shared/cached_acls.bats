#!/usr/bin/env bats
# The requests for ACLs that a mount serves without the server: those of a tree, of the mount point, and of cp -a.

load ../../lib/common
load ../../lib/expect
load ../../lib/shared_mount

setup_file() { :; }

teardown_file() { :; }

setup() {
    setup_kvfs
    needs_root "to switch users"
    A=$T/a B=$T/b
    start_server "${LONG_LEASES[@]}"
}

teardown() { teardown_kvfs; }

AS_NOBODY=(setpriv --reuid 65534 --regid 65534 --clear-groups)

# requests OPERATION: prints how many such requests the server has received.
requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

# Only the ACL of the mount point admits the user nobody.
share_by_acl() {
    mount_kvfs "$KV_STORE" "$A" -o "allow_other${1:+,$1}"
    mount_kvfs "$KV_STORE" "$B" -o allow_other
    make_traversable "$T"
    echo value >"$A/file"
    chmod 644 "$A/file"
    chmod 700 "$A"
    setfacl -m u:65534:rx "$A"
}

walks_send_no_request() {
    local before
    before=$(requests getxattr)
    "${AS_NOBODY[@]}" bash -c 'for i in {1..50}; do [ -s "$1" ] || exit; done' - "$A/file" &&
        [ "$(requests getxattr)" -eq "$before" ]
}

# revoke_and_grant DIR: each change through DIR finds the ACL cached at $A.
revoke_and_grant() {
    local change
    for change in 'setfacl -m u:65534:r' 'chmod g-x' 'setfacl -x u:65534' 'setfacl -b'; do
        wait_until walks_send_no_request
        $change "$1"
        exits 1 'Permission denied' "${AS_NOBODY[@]}" cat "$A/file"
        setfacl -m u:65534:rx,g::rx,m::rx "$1"
        is value "${AS_NOBODY[@]}" cat "$A/file"
    done
}

@test "the mount point's ACL is cached until another host changes it" {
    share_by_acl
    revoke_and_grant "$B"
}

@test "the mount point's ACL is cached until this mount changes it" {
    share_by_acl
    revoke_and_grant "$A"
}

@test "a buffered chmod applies to the mount point's cached ACL" {
    share_by_acl writeback
    revoke_and_grant "$A"
}

read_tree() { "${AS_NOBODY[@]}" tar c --acls -C "$A/cache" . | tar t | wc -l; }

@test "a tree under a default ACL needs one request for each distinct ACL, and a change applies at once" {
    mount_kvfs "$KV_STORE" "$A" -o allow_other
    mount_kvfs "$KV_STORE" "$B"
    make_traversable "$T"
    mkdir -m 700 "$B/cache"
    setfacl -m g:65534:rwX,d:g:65534:rwX "$B/cache"
    mkdir "$B"/cache/{1..5}
    touch "$B"/cache/{1..5}/{1..10}

    local before=$(($(requests getxattr) + $(requests listxattr)))
    [ "$(read_tree)" -eq 56 ]
    [ "$(read_tree)" -eq 56 ]
    [ $(($(requests getxattr) + $(requests listxattr) - before)) -le 3 ]

    setfacl -x g:65534 "$B/cache/2/3"
    chmod g-r "$A/cache/2/4"
    exits 1 'Permission denied' "${AS_NOBODY[@]}" cat "$A/cache/2/3"
    exits 1 'Permission denied' "${AS_NOBODY[@]}" cat "$A/cache/2/4"
    "${AS_NOBODY[@]}" cat "$A/cache/2/5"
}

describe() { (cd "$1" && find . -printf '%p %m %U\n' | sort && find . | sort | xargs getfacl -n); }

are_alike() { describe "$1" >"$T/first" && describe "$2" | diff "$T/first" -; }

@test "cp -a with writeback keeps modes and ACLs, and sends no ACL that only sets a mode" {
    local mode
    mount_kvfs "$KV_STORE" "$A" -o writeback,suid
    mount_kvfs "$KV_STORE" "$B"
    mkdir "$A/top" "$B/source"
    mkdir "$B"/source/{plain,special}
    for mode in 400 640 755 777; do
        echo value >"$B/source/plain/file$mode"
        mkdir "$B/source/plain/dir$mode"
        chmod $mode "$B/source/plain"/{file,dir}$mode
    done
    for mode in 1777 2750 4755 6711; do
        echo value >"$B/source/special/file$mode"
        mkdir "$B/source/special/dir$mode"
        chown 65534 "$B/source/special"/{file,dir}$mode
        chmod $mode "$B/source/special"/{file,dir}$mode
    done
    mkdir "$B/source/special/inherits"
    touch "$B/source/special"/{extended,inherits/older}
    setfacl -m u:65534:rw "$B/source/special/extended"
    setfacl -m g:65534:rx,d:g:65534:rwx "$B/source/special/inherits"
    touch "$B/source/special/inherits/newer"

    local before=$(($(requests setxattr) + $(requests removexattr)))
    cp -a "$B/source/plain" "$A/top"
    [ $(($(requests setxattr) + $(requests removexattr))) -eq $before ]
    cp -a "$B/source/special" "$A/top"
    # A copy below a default ACL must lose the ACL that it has inherited.
    cp -a "$B/source/plain" "$A/top/special/inherits"
    are_alike "$B/source/plain" "$A/top/special/inherits/plain"
    rm -r "$A/top/special/inherits/plain"
    are_alike "$B/source" "$A/top"
    fusermount3 -u "$A"
    wait_until are_alike "$B/source" "$B/top"
}
