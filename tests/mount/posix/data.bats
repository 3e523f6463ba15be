#!/usr/bin/env bats
# File contents: holes, fallocate(2), copy_file_range(2), O_DIRECT and the maximum file size. shared_mount.bash selects
# the type of mount.

load ../../lib/common
load ../../lib/expect
load ../../lib/shared_mount

setup() {
    setup_shared
    CHUNK=65536
}

# python ARGUMENT...: runs the program on standard input, with data.py prepended.
python() {
    { cat "$BATS_TEST_DIRNAME/data.py" - >"$T/program.py"; } && /usr/bin/python3 "$T/program.py" "$@"
}

# expect_allocated PATH MIN MAX: the file's allocated size in bytes is within this range.
expect_allocated() {
    local bytes=$(($(stat -c %b "$1") * 512))
    [ "$bytes" -ge "$2" ] && [ "$bytes" -le "$3" ] && return 0
    echo "$1 occupies $bytes bytes, not $2 to $3"
    return 1
}

# write_zeros PATH OFFSET BYTES: for reference files, since local file systems lack some modes of fallocate(2).
write_zeros() { dd if=/dev/zero of="$1" seek="$2" bs="$3" count=1 oflag=seek_bytes conv=notrunc status=none; }

# memory: prints the store's memory usage in bytes.
memory() { kv --json info memory | /usr/bin/python3 -c 'import json, sys; print(json.load(sys.stdin)["memory"]["used_bytes"])'; }

@test "SEEK_DATA and SEEK_HOLE find data and holes" {
    python "$M/file" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
fails(errno.ENXIO, os.lseek, file, 0, os.SEEK_DATA)
fails(errno.ENXIO, os.lseek, file, 0, os.SEEK_HOLE)
os.ftruncate(file, 10 * CHUNK)
fails(errno.ENXIO, os.lseek, file, 0, os.SEEK_DATA)
assert os.lseek(file, 5, os.SEEK_HOLE) == 5
os.pwrite(file, b"x" * 2 * CHUNK, 3 * CHUNK)
os.pwrite(file, b"x" * 5000, 7 * CHUNK)
assert os.lseek(file, 0, os.SEEK_HOLE) == 0
assert os.lseek(file, 0, os.SEEK_DATA) == 3 * CHUNK
assert os.lseek(file, 3 * CHUNK + 7, os.SEEK_DATA) == 3 * CHUNK + 7
assert os.lseek(file, 3 * CHUNK + 7, os.SEEK_HOLE) == 5 * CHUNK
assert os.lseek(file, 5 * CHUNK, os.SEEK_DATA) == 7 * CHUNK
assert os.lseek(file, 7 * CHUNK, os.SEEK_HOLE) == 7 * CHUNK + 8192
fails(errno.ENXIO, os.lseek, file, 8 * CHUNK, os.SEEK_DATA)
fails(errno.ENXIO, os.lseek, file, 10 * CHUNK, os.SEEK_HOLE)
os.ftruncate(file, 100)
os.pwrite(file, b"y" * 100, 0)
assert os.lseek(file, 10, os.SEEK_DATA) == 10
assert os.lseek(file, 10, os.SEEK_HOLE) == 100
assert os.lseek(file, -10, os.SEEK_END) == 90
PYTHON
}

@test "dirty pages of a mapping count as data before writeback, and cp copies them" {
    python "$M/file" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.ftruncate(file, 10 * CHUNK)
mapping = mmap.mmap(file, 10 * CHUNK)
for place in 7, 3:
    mapping[place * CHUNK] = place
    assert os.lseek(file, 0, os.SEEK_DATA) == place * CHUNK
mapping[5 * CHUNK] = 5
assert os.system(f"cp '{sys.argv[1]}' '{sys.argv[1]}.copy'") == 0
with open(f"{sys.argv[1]}.copy", "rb") as copy:
    assert copy.read() == mapping[:]
PYTHON
}

@test "fallocate extends a file with zeros, or keeps its size" {
    echo hello >"$M/file"
    fallocate -l 1000000 "$M/file"
    is 1000000 stat -c %s "$M/file"
    is hello head -n 1 "$M/file"
    cmp --ignore-initial 6:0 --bytes 999994 "$M/file" /dev/zero
    fallocate -l 10 "$M/file"
    is 1000000 stat -c %s "$M/file"
    fallocate -n -o 900000 -l 500000 "$M/file"
    is 1000000 stat -c %s "$M/file"
    python "$M/posix" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.posix_fallocate(file, 10, 20)
assert os.fstat(file).st_size == 30
before = os.fstat(file).st_mtime_ns
os.posix_fallocate(file, 0, 10)
assert os.fstat(file).st_mtime_ns > before
fails(errno.EFBIG, os.posix_fallocate, file, (1 << 44) - 1, 2)
fails(errno.EINVAL, os.posix_fallocate, file, 0, 0)
assert os.fstat(file).st_size == 30
PYTHON
    # These modes are optional for a file system.
    exits 1 'not supported' fallocate -c -o 0 -l 65536 "$M/file"
    exits 1 'not supported' fallocate -i -o 0 -l 65536 "$M/file"
}

@test "fallocate fails if the store lacks the memory" {
    # An embedded store derives its limit from the machine's memory, so this test always uses a server.
    M=$T/small
    start_server --maxmemory 64M
    mount_kvfs "$KV_STORE" "$M"
    : >"$M/file"
    exits 1 'No space left' fallocate -l 100M "$M/file"
    is 0 stat -c %s "$M/file"
    fallocate -l 20M "$M/file"
}

@test "a punched hole reads as zeros and frees its memory" {
    random_file "$T/local" 1000000
    cp "$T/local" "$M/file"
    expect_allocated "$M/file" 1000000 1100000
    fallocate -p -o 70000 -l 600000 "$M/file"
    fallocate -p -o 999000 -l 600000 "$M/file"
    fallocate -p -o 5 -l 10 "$M/file"
    write_zeros "$T/local" 70000 600000
    write_zeros "$T/local" 999000 1000
    write_zeros "$T/local" 5 10
    cmp "$T/local" "$M/file"
    kv get file | cmp - "$T/local"
    is 1000000 stat -c %s "$M/file"
    expect_allocated "$M/file" 400000 540000
    # Zeroing a range has the same effect, and the range may extend past the end of the file.
    fallocate -z -o 700000 -l 100000 "$M/file"
    fallocate -z -n -o 900000 -l 200000 "$M/file"
    is 1000000 stat -c %s "$M/file"
    fallocate -z -o 950000 -l 200000 "$M/file"
    write_zeros "$T/local" 700000 100000
    write_zeros "$T/local" 900000 250000
    is 1150000 stat -c %s "$M/file"
    cmp "$T/local" "$M/file"
}

@test "a punched hole is visible through open descriptors and mappings" {
    python "$M/file" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
os.pwrite(file, b"x" * 4 * CHUNK, 0)
mapping = mmap.mmap(file, 4 * CHUNK)
assert mapping[CHUNK] == ord("x")
fallocate(file, PUNCH_HOLE | KEEP_SIZE, 100, 2 * CHUNK)
assert mapping[99] == ord("x") and mapping[100] == mapping[CHUNK] == 0 and mapping[2 * CHUNK + 100] == ord("x")
assert os.pread(file, 2 * CHUNK, 100) == bytes(2 * CHUNK)
PYTHON
}

@test "fallocate -d turns zeros into holes" {
    random_file "$T/block" 65536
    head -c 1000000 /dev/zero | cat "$T/block" - "$T/block" >"$T/local"
    cp --sparse=never "$T/local" "$M/file"
    expect_allocated "$M/file" 1100000 1300000
    fallocate -d "$M/file"
    expect_allocated "$M/file" 131072 262144
    cmp "$T/local" "$M/file"
}

@test "cp --sparse=always creates holes, and cp preserves existing holes" {
    random_file "$T/block" 1048576 # cp detects holes in units of st_blksize
    head -c 3145728 /dev/zero | cat "$T/block" - "$T/block" >"$T/local"
    cp --sparse=always "$T/local" "$M/file"
    cmp "$T/local" "$M/file"
    expect_allocated "$M/file" 2097152 2228224
    [ "$(du -k "$M/file" | cut -f1)" -lt 2176 ]
    [ "$(du -k --apparent-size "$M/file" | cut -f1)" -eq 5120 ]
    cp "$M/file" "$M/copy"
    cmp "$T/local" "$M/copy"
    expect_allocated "$M/copy" 2097152 2228224
    cp --sparse=always "$M/file" "$T/back"
    cmp "$T/local" "$T/back"
}

@test "cp within the mount copies on the server, and the copy shares memory" {
    local before after
    random_file "$T/local" 20000000
    cp "$T/local" "$M/file"
    before=$(memory)
    cp --reflink=auto "$M/file" "$M/copy"
    after=$(memory)
    cmp "$T/local" "$M/copy"
    [ $((after - before)) -lt 1000000 ]
    # The two files are independent.
    printf XYZ | dd of="$M/copy" bs=1 seek=12345678 conv=notrunc status=none
    printf XYZ | dd of="$T/local" bs=1 seek=12345678 conv=notrunc status=none
    cmp "$T/local" "$M/copy"
    exits 1 differ cmp "$T/local" "$M/file"
    rm "$M/file"
    cmp "$T/local" "$M/copy"
    kv --timeout 60s get copy | cmp - "$T/local"
}

@test "copy_file_range behaves as its man page specifies" {
    python "$M" <<'PYTHON'
os.chdir(sys.argv[1])
one, two = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("one", "two"))
data = random.Random(1).randbytes(3 * CHUNK + 1000)
os.pwrite(one, data, 0)
assert os.copy_file_range(one, two, 1 << 20, 0, 0) == len(data)
assert os.pread(two, 1 << 20, 0) == data
assert os.copy_file_range(one, two, 100, len(data), 0) == 0
assert os.copy_file_range(one, two, 100, len(data) - 7, 5) == 7
data2 = data[:5] + data[-7:] + data[12:]
assert os.pread(two, 1 << 20, 0) == data2
# To a different offset, past the end of the target.
assert os.copy_file_range(one, two, CHUNK, 33, 5 * CHUNK) == CHUNK
assert os.fstat(two).st_size == 6 * CHUNK
assert os.pread(two, 1 << 20, 0) == data2 + bytes(5 * CHUNK - len(data2)) + data[33 : 33 + CHUNK]
# The target's timestamps are updated, and the source's are not.
before = os.fstat(one), os.fstat(two)
os.copy_file_range(one, two, 10, 0, 0)
after = os.fstat(one), os.fstat(two)
assert after[0].st_mtime_ns == before[0].st_mtime_ns and after[0].st_ctime_ns == before[0].st_ctime_ns
assert after[1].st_mtime_ns > before[1].st_mtime_ns and after[1].st_ctime_ns > before[1].st_ctime_ns
# Within one file, the ranges must not overlap.
fails(errno.EINVAL, os.copy_file_range, one, one, 100, 0, 99)
fails(errno.EINVAL, os.copy_file_range, one, one, 100, 99, 0)
assert os.copy_file_range(one, one, 100, 0, 100) == 100
assert os.copy_file_range(one, one, CHUNK, 0, 2 * CHUNK) == CHUNK
data = bytearray(data)
data[100:200] = data[:100]
data[2 * CHUNK : 3 * CHUNK] = data[:CHUNK]
assert os.pread(one, 1 << 20, 0) == data
# Past the maximum file size.
os.ftruncate(two, (1 << 44) - 5)
fails(errno.EFBIG, os.copy_file_range, one, two, 10, 0, (1 << 44) - 5)
reader = os.open("one", os.O_RDONLY)
fails(errno.EBADF, os.copy_file_range, two, reader, 10, 0, 0)
# The source cannot be a directory, and the target cannot be open with O_APPEND.
dir = os.open(".", os.O_RDONLY)
fails(errno.EISDIR, os.copy_file_range, dir, two, 10, 0, 0)
appender = os.open("two", os.O_WRONLY | os.O_APPEND)
fails(errno.EBADF, os.copy_file_range, one, appender, 10, 0, 0)
PYTHON
}

@test "the maximum file size is 16 TiB" {
    python "$M/file" <<'PYTHON'
END = 1 << 44
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
assert os.pwrite(file, b"x", END - 1) == 1
assert os.fstat(file).st_size == END
assert os.fstat(file).st_blocks * 512 <= 2 * CHUNK
assert os.pread(file, 100, END - 3) == b"\0\0x"
assert os.lseek(file, 0, os.SEEK_DATA) == END - CHUNK
fails(errno.EFBIG, os.pwrite, file, b"x", END)
fails(errno.EFBIG, os.pwrite, file, b"x", 1 << 60)
fails(errno.EFBIG, os.ftruncate, file, END + 1)
fails(errno.EFBIG, fallocate, file, 0, END, 1)
# A short write up to the limit.
assert os.pwrite(file, b"abc", END - 2) == 2
assert os.pread(file, 100, END - 3) == b"\0ab"
assert os.fstat(file).st_size == END
os.ftruncate(file, END - 1)
appender = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
assert os.write(appender, b"z") == 1
fails(errno.EFBIG, os.write, appender, b"z")
os.ftruncate(file, 0)
assert os.fstat(file).st_blocks == 0
PYTHON
}

@test "ftruncate shrinks and extends a file, and truncated data does not reappear" {
    python "$M/file" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT)
data = random.Random(2).randbytes(5 * CHUNK)
for cut in 0, 1, 100, 255, 256, 4096, 4097, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK + 5:
    os.pwrite(file, data, 0)
    before = os.fstat(file).st_mtime_ns
    os.ftruncate(file, cut)
    assert os.fstat(file).st_size == cut
    assert os.fstat(file).st_mtime_ns > before
    os.ftruncate(file, 5 * CHUNK)
    assert os.pread(file, 10 * CHUNK, 0) == data[:cut] + bytes(5 * CHUNK - cut), cut
    assert os.fstat(file).st_blocks * 512 <= cut + CHUNK
reader = os.open(sys.argv[1], os.O_RDONLY)
fails(errno.EINVAL, os.ftruncate, reader, 0)
PYTHON
}

@test "O_DIRECT reads and writes bypass the page cache" {
    python "$M/file" <<'PYTHON'
file = os.open(sys.argv[1], os.O_RDWR | os.O_CREAT | os.O_DIRECT)
cached = os.open(sys.argv[1], os.O_RDWR)
buffer = mmap.mmap(-1, 4 * CHUNK)
buffer[:] = data = random.Random(3).randbytes(4 * CHUNK)
assert os.pwritev(file, [buffer], 8192) == 4 * CHUNK
assert os.pread(cached, 8 * CHUNK, 0) == bytes(8192) + data
os.pwrite(cached, b"cached", CHUNK)
got = mmap.mmap(-1, CHUNK)
assert os.preadv(file, [got], CHUNK) == CHUNK
assert got[:6] == b"cached"
assert os.preadv(file, [got], 4 * CHUNK + 4096) == 4096
PYTHON
    random_file "$T/local" 1048576
    dd if="$T/local" of="$M/dd" bs=128k oflag=direct status=none
    dd if="$M/dd" bs=64k iflag=direct status=none | cmp - "$T/local"
}

@test "concurrent appends of short and long lines lose no data" {
    python "$M/log" <<'PYTHON'
writers, lines = 6, 150
for writer in range(writers):
    if os.fork() == 0:
        file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        for line in range(lines):
            os.write(file, f"{writer} {line} ".encode() + b"." * (line * 37 % 5000) + b"\n")
        os._exit(0)
for _ in range(writers):
    assert os.wait()[1] == 0
with open(sys.argv[1]) as file:
    got = [tuple(map(int, line.split()[:2])) for line in file]
assert sorted(got) == [(writer, line) for writer in range(writers) for line in range(lines)]
for writer in range(writers):
    assert [line for who, line in got if who == writer] == list(range(lines))
PYTHON
    [ "$(kv get log | wc -l)" -eq 900 ]
}

@test "dd writes past the end and into holes, and st_blocks is updated" {
    random_file "$T/block" 65536
    dd if="$T/block" of="$M/file" bs=64k seek=100 conv=notrunc status=none
    is $((101 * CHUNK)) stat -c %s "$M/file"
    expect_allocated "$M/file" "$CHUNK" "$CHUNK"
    dd if="$T/block" of="$M/file" bs=64k seek=10 conv=notrunc status=none
    expect_allocated "$M/file" $((2 * CHUNK)) $((2 * CHUNK))
    dd if="$T/block" of="$M/file" bs=64k seek=10 conv=notrunc status=none
    expect_allocated "$M/file" $((2 * CHUNK)) $((2 * CHUNK))
    dd if="$T/block" of="$M/file" bs=1000 count=1 seek=50 conv=notrunc status=none
    # A chunk is stored only up to its last written byte.
    expect_allocated "$M/file" $((2 * CHUNK + 50000)) $((2 * CHUNK + 53000))
    is 0 stat -c %b "$M/$(: >"$M/empty" && echo empty)"
}

@test "asynchronous O_DIRECT writes leave no stale pages or attributes" {
    timeout 60 /usr/bin/python3 "$BATS_TEST_DIRNAME/direct_aio.py" "$M/file" 2
}
