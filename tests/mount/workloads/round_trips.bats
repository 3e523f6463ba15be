#!/usr/bin/env bats
# Counts the requests that system calls on a mount cause: one for each write, and no others.

load ../../lib/common

# requests OPERATION: prints how many such requests the server has received.
requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

@test "create, write, rename and unlink each cost one request" {
    local operation lookups=10
    start_server
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
    grep -q '^cache.timeout: leased' "$M/.kvfs/stats" || skip "this server's leases are not for this kernel"
    mkdir "$M/dir"
    /usr/bin/python3 - "$M/dir" <<'PY'
import os, sys
os.chdir(sys.argv[1])
for i in range(50):
    with open(f"file{i}", "xb", buffering=0) as file:
        file.write(b"value")
for i in range(50):
    os.rename(f"file{i}", f"moved{i}")
for i in range(50):
    os.unlink(f"moved{i}")
PY
    for operation in create write rename unlink; do
        [ "$(requests $operation)" -eq 50 ]
    done
    # Resolving the directory's path takes a few requests.
    # Before Linux 6.16, so does the first use of each renamed name, which only the kernel would have cached.
    grep -q '^cache.timeout: leased$' "$M/.kvfs/stats" || lookups=$((lookups + 50))
    [ "$(requests stat)" -le "$lookups" ]
    [ "$(requests getxattr)" -eq 0 ]
}
