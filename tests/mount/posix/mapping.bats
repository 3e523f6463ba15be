#!/usr/bin/env bats
# The mapping between keys and files: a key is a path, and its value is the file's contents. Programs read through the
# mount what kv writes, and vice versa. shared_mount.bash selects the type of mount.

load ../../lib/common
load ../../lib/expect
load ../../lib/shared_mount

# names: prints awkward file names that must work, one per line, with backslash escapes.
names() {
    cat <<'NAMES'
plain
two words
 leading and trailing 
-dash
--help
*?[x]$(id)`id`"'\\
line\nfeed\n
tab\tand\rreturn
\001\033[31m\177
Grüße, 世界, 🗝
\303\050 is no UTF-8 \377\376
.hidden
...
:@=,;%20+~#
NAMES
}

# for_each_name FUNCTION: calls the function once with each name.
for_each_name() {
    local line name
    while IFS= read -r line; do
        # Command substitution would strip trailing newlines.
        printf -v name '%b' "$line"
        echo "with the name '$line'"
        "$1" "$name"
    done < <(names)
}

@test "a value set by key can be read as a file" {
    kv set greeting hello
    is hello cat "$M/greeting"
    [ "$(stat -c %s "$M/greeting")" -eq 5 ]
}

@test "a written file can be read by key" {
    echo hello >"$M/greeting"
    is hello kv get greeting
    printf 'no newline' >"$M/greeting"
    is 'no newline' kv get greeting
}

@test "appends by key and through the mount are visible to both" {
    kv set log one,
    printf two, >>"$M/log"
    kv append log three
    is one,two,three cat "$M/log"
    is one,two,three kv get log
}

@test "a key prefix is a directory, whether kv or the mount creates it" {
    kv set a/b/c/d deep
    is deep cat "$M/a/b/c/d"
    is directory stat -c %F "$M/a/b"
    mkdir -p "$M/x/y"
    echo v >"$M/x/y/z"
    is v kv get x/y/z
    is y kv ls x
    is z ls "$M/x/y"
    kv mkdir -p m/n
    [ -d "$M/m/n" ]
}

@test "an empty directory remains until it is removed" {
    kv set a/b/c v
    kv del a/b/c
    [ -d "$M/a/b" ]
    rmdir "$M/a/b"
    exits 1 ENOENT kv stat a/b
    kv rmdir a
    [ ! -e "$M/a" ]
}

@test "deleting a key removes the file, and vice versa" {
    kv set one 1
    kv set two 2
    cat "$M/one" "$M/two"
    kv del one
    [ ! -e "$M/one" ]
    exits 1 'No such file' cat "$M/one"
    rm "$M/two"
    exits 1 ENOENT kv get two
    is '' ls -A "$M"
    is '' kv ls
}

@test "writes by kv are visible on the mount immediately, even with warm caches" {
    local i
    for i in {1..25}; do
        kv set dir/file "$i"
        file_is "$M/dir/file" "$i"
        kv set dir/file "longer $i"
        file_is "$M/dir/file" "longer $i"
        [ "$(stat -c %s "$M/dir/file")" -eq $((7 + ${#i})) ]
        kv mv dir/file dir/moved
        [ "$(echo "$M/dir/"*)" = "$M/dir/moved" ]
        [ ! -e "$M/dir/file" ]
        kv append dir/moved !
        file_is "$M/dir/moved" "longer $i!"
        kv del dir/moved
        [ ! -e "$M/dir/moved" ]
        [ "$(echo "$M/dir/"*)" = "$M/dir/*" ]
    done
}

@test "renaming a key renames the file, and vice versa" {
    kv set a/from v
    cat "$M/a/from"
    kv mv a/from a/to
    [ ! -e "$M/a/from" ]
    is v cat "$M/a/to"
    mv "$M/a" "$M/b"
    is v kv get b/to
    exits 1 ENOENT kv get a/to
}

@test "a binary value is preserved in both directions" {
    random_file "$T/random" 100003
    printf '\0\1\377\n\0' >>"$T/random"
    kv set from-kv <"$T/random"
    cmp "$T/random" "$M/from-kv"
    cp "$T/random" "$M/from-mount"
    kv get from-mount | cmp "$T/random"
}

@test "an empty value is an empty file, not a missing file" {
    kv set empty ''
    [ -f "$M/empty" ]
    [ ! -s "$M/empty" ]
    : >"$M/touched"
    is '' kv get touched
    is 1 kv exists touched
}

@test "values are preserved at the sizes where their representation changes" {
    local size
    for size in 1 254 255 256 257 4095 4096 65535 65536 65537 131071 131072 131073 1048575 1048577; do
        random_file "$T/random" $size
        kv set "by-key/$size" <"$T/random"
        cmp "$T/random" "$M/by-key/$size"
        cp "$T/random" "$M/copied"
        kv get copied | cmp "$T/random"
        [ "$(stat -c %s "$M/copied")" -eq $size ]
    done
}

@test "a value of 64 MiB is preserved in both directions" {
    is_long
    random_file "$T/random" $((64 << 20))
    # This is slow under a sanitizer.
    kv --timeout 60s set from-kv <"$T/random"
    cmp "$T/random" "$M/from-kv"
    cp "$T/random" "$M/from-mount"
    kv --timeout 60s get from-mount | cmp "$T/random"
}

set_and_cat() {
    kv set -- "dir/$1" "value of $1"
    printf 'value of %s' "$1" | cmp - "$M/dir/$1"
}

write_and_get() {
    printf 'value of %s' "$1" >"$M/dir/$1"
    printf 'value of %s' "$1" >"$T/expected"
    kv get -- "dir/$1" | cmp "$T/expected"
    [ "$(stat -c %s "$M/dir/$1")" -eq "$(stat -c %s "$T/expected")" ]
}

make_local() { : >"$T/local/$1"; }

@test "a key with unusual bytes is the file of the same name" {
    for_each_name set_and_cat
}

@test "a file with an unusual name is the key with the same bytes" {
    mkdir "$M/dir"
    for_each_name write_and_get
}

@test "kv and the mount list the same names, and kv sorts them bytewise" {
    mkdir "$M/dir" "$T/local"
    for_each_name write_and_get
    for_each_name make_local
    find "$T/local" -type f -printf '%P\0' | LC_ALL=C sort -z >"$T/expected"
    kv ls -0 dir | cmp "$T/expected"
    find "$M/dir" -type f -printf '%P\0' | LC_ALL=C sort -z | cmp "$T/expected"
}

@test "a name is limited to 255 bytes, on the mount and in a key" {
    local longest
    longest=$(printf 'n%.0s' {1..255})
    kv set "dir/$longest" v
    is v cat "$M/dir/$longest"
    echo w >"$M/$longest"
    is w kv get "$longest"
    exits 1 'File name too long' touch "$M/${longest}n"
    exits 4 ENAMETOOLONG kv set "${longest}n" v
}

@test "a key of 8191 bytes can be reached through relative paths" {
    local part key i
    part=$(printf 'p%.0s' {1..255})
    key=$part
    for ((i = 1; i < 32; i++)); do
        key+=/$part
    done
    [ ${#key} -eq 8191 ]
    kv set "$key" deep
    # open(2) accepts at most 4095 bytes, including the mount point, so the path is resolved in three steps.
    cd "$M/${key:0:2047}"
    cd "${key:2048:2047}"
    is deep cat "${key:4096}"
    cd /
    exits 4 ENAMETOOLONG kv get "${key}p"
}

@test "kv and the mount both reject a value below a file or in place of a directory" {
    kv set file v
    kv mkdir dir
    exits 4 ENOTDIR kv set file/below v
    exits 4 EISDIR kv set dir v
    exits 1 'Not a directory' cp "$M/file" "$M/file/below"
    exits 1 'Is a directory' bash -c "echo v >'$M/dir'"
    is v kv get file
}

@test "an expired value disappears from the mount" {
    kv set --ttl 1h short v
    is v cat "$M/short"
    kv expire short 200ms
    wait_until [ ! -e "$M/short" ]
    exits 1 'No such file' cat "$M/short"
    is '' ls -A "$M"
}

@test "kv and the mount report the same type, mode and size" {
    printf 12345 >"$M/file"
    chmod 640 "$M/file"
    kv --json stat file | is_json 'v["size"] == 5 and v["mode"] == "0640" and v["type"] == "regular file"'
    [ "$(kv --json stat file | /usr/bin/python3 -c 'import json, sys; print(json.load(sys.stdin)["id"])')" = \
        "$(stat -c %i "$M/file")" ]
}
