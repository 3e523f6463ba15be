#!/usr/bin/env bats
# Counts the requests that system calls on a mount cause: one for each write, and no others.

load ../../lib/common

# requests OPERATION: prints how many such requests the server has received.
requests() { kv info calls | sed -n "s/^$1://p" | grep . || echo 0; }

@test "create, write, rename and unlink each cost one request" {
    local operation lookups=10
    start_server "${LONG_LEASES[@]}"
    M=$T/mnt
    mount_kvfs "$KV_STORE" "$M"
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
    [ "$(requests stat)" -le "$lookups" ]
    [ "$(requests getxattr)" -eq 0 ]
}

# set_files DIRECTORY COUNT: sets the keys DIRECTORY/1 to DIRECTORY/COUNT.
set_files() { seq -f "$1/%.0f x" "$2" | xargs -n 2000 kv mset >/dev/null; }

# list_in_small_pages DIRECTORY [stat]: lists 4 KiB at a time, as a kernel before Linux 6.16 does. Prints the number of
# names.
list_in_small_pages() {
    /usr/bin/python3 - "$@" <<'PY'
import ctypes, os, struct, sys
fd, page, names = os.open(sys.argv[1], os.O_RDONLY), ctypes.create_string_buffer(4096), []
while (end := ctypes.CDLL(None).getdents64(fd, page, len(page))) > 0:
    at = 0
    while at < end:
        names.append(ctypes.string_at(ctypes.addressof(page) + at + 19))
        at += struct.unpack_from("H", page, at + 16)[0]
        if sys.argv[2:]:
            os.stat(names[-1], dir_fd=fd)
assert len(set(names)) == len(names)
print(len(names) - 2)
PY
}

@test "a listing of 5,000 names takes few requests, also with their attributes" {
    is_long
    start_server
    M=$T/mnt
    set_files names 5000
    set_files attrs 5000
    mount_kvfs "$KV_STORE" "$M"
    # A page that a busy machine delays makes the next one shorter, so these limits are twice the usual counts.
    [ "$(list_in_small_pages "$M/names")" -eq 5000 ]
    [ "$(requests readdir)" -le 8 ]
    [ "$(list_in_small_pages "$M/attrs" stat)" -eq 5000 ]
    [ $(($(requests readdir) + $(requests stat))) -le 32 ]
}
