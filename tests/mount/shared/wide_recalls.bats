#!/usr/bin/env bats
# The server recalls whole directories and trees. kvfs cannot inspect its callers here.

load ../../lib/common
load ../../lib/mounts

setup() {
    setup_kvfs
    needs_root "to drop capabilities"
    start_server
    kv mkdir -p dir
    for name in a b; do
        KV_MOUNT_PREFIX=$ONLY_SYS_ADMIN mount_kvfs "$KV_STORE" "$T/$name"
    done
    stat "$T"/{a,b}/dir
}

@test "the expiry of a tree leaves a nested mount elsewhere alone" {
    kv set dir/sub/file x
    kv mkdir volume
    mount_unseen_tmpfs "$T/a/volume"
    cat "$T"/a/dir/sub/{file,file}
    kv expire dir 1ms
    wait_until test ! -e "$T/a/dir/sub/file"
    stat "$T/a/volume"
    has_unseen_tmpfs
}

@test "one request that creates thousands of names is visible at once" {
    is_long
    [ ! -e "$T/a/dir/last" ]
    [ ! -e "$T/b/dir/last" ]
    ls "$T/a/dir"
    # shellcheck disable=SC2016 # the dollar sign belongs to the Redis protocol
    /usr/bin/python3 -c 'import socket, sys
server = socket.socket(socket.AF_UNIX)
server.connect(sys.argv[1])
pairs = [word for name in [*range(40000), "last"] for word in (f"dir/{name}", "x")]
server.sendall(b"*%d\r\n" % (len(pairs) + 1) + "".join(f"${len(w)}\r\n{w}\r\n" for w in ["mset", *pairs]).encode())
assert server.recv(100) == b"+OK\r\n"' "$T/s.sock"
    [ -e "$T/a/dir/last" ]
    [ -n "$(find "$T/a/dir" -name last)" ]
}
