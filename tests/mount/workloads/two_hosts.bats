#!/usr/bin/env bats
# Programs on two mounts of one server, as if on two hosts. Each immediately uses the files that the other has written.
# All tests share the mounts.

load ../../lib/common
load ../../lib/expect

setup_file() {
    BATS_TEST_TMPDIR=$BATS_FILE_TMPDIR
    setup_kvfs
    # Each test has to skip itself, because bats 1.8 cannot skip a whole file.
    "$KV_TOP/scripts/fuse-check" || return 0
    start_server --listen 127.0.0.1:0
    KV_STORE=$(grep -oE 'kv://[^ ]+' "$T/server.out")
    export T KV_STORE SERVER_PID A=$T/a B=$T/b HOME=$T GIT_CONFIG_GLOBAL=$T/gitconfig GIT_CONFIG_NOSYSTEM=1
    mount_kvfs "$KV_STORE" "$A"
    mount_kvfs "$KV_STORE" "$B"
    git config --global user.name Tester
    git config --global user.email tester@example.org
    git config --global safe.directory '*'
}

teardown_file() { teardown_kvfs; }

setup() { needs_mount; }

teardown() { cd /; }

@test "each mount immediately reads the other's writes, over a thousand alternations" {
    /usr/bin/python3 - "$A" "$B" "${EXCHANGES:-1000}" <<'EOF'
import os, sys

here, there, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
for number in range(count):
    if number % 100 == 0:
        here, there = there, here
    message = str(number) * (1 + number % 3)
    with open(f"{here}/message", "w") as file:
        file.write(message)
    with open(f"{there}/message") as file:
        found = file.read()
    assert found == message, f"{found} instead of {message}"
EOF
    local i
    for i in {1..100}; do
        echo "$i" >"$A/message"
        file_is "$B/message" "$i"
    done
}

@test "git works on one tree alternately from two mounts" {
    local here=$A there=$B next i
    git init -q -b main "$A/work"
    for i in {1..4}; do
        cd "$here/work"
        mkdir -p "part$i"
        echo "$i" | tee "part$i/file" >>all
        git add .
        git commit -qm "change $i"
        cd "$there/work"
        is '' git status --porcelain
        is "change $i" git log -1 --format=%s
        git checkout -q -b "branch$i"
        git checkout -q main
        next=$here here=$there there=$next
    done
    git -C "$A/work" checkout -q HEAD~2
    is "$(printf '1\n2')" cat "$B/work/all"
    [ ! -e "$B/work/part3" ]
    is '' git -C "$B/work" status --porcelain
    git -C "$B/work" gc -q
    git -C "$A/work" fsck --strict --full
}

@test "tail -f on one mount shows appends on the other" {
    local i follower
    echo "line 0" >"$A/log"
    tail -f -n +1 -s 0.05 "$B/log" >"$T/followed" 3>&- &
    follower=$!
    for i in {1..50}; do
        echo "line $i" >>"$A/log"
    done
    has_caught_up() { cmp -s "$A/log" "$T/followed"; }
    wait_until has_caught_up || { kill "$follower"; diff "$A/log" "$T/followed"; }
    kill "$follower"
    [ "$(wc -l <"$T/followed")" -eq 51 ]
}

@test "make on one mount rebuilds after an edit on the other" {
    local i
    mkdir "$A/program"
    printf 'program: main.c message.h\n\t$(CC) -o $@ main.c\n' >"$A/program/Makefile"
    printf '#include "message.h"\n#include <stdio.h>\nint main(void) { return puts(MESSAGE) < 0; }\n' >"$A/program/main.c"
    for i in one two three; do
        echo "#define MESSAGE \"$i\"" >"$A/program/message.h"
        make -s -C "$B/program"
        is "$i" "$A/program/program"
        make -q -C "$A/program"
    done
}

@test "rsync updates a copy on the other mount, and then finds no difference" {
    mkdir -p "$A/tree/deep"
    seq 1000 >"$A/tree/numbers"
    seq 50 | while read -r i; do echo "$i" >"$A/tree/deep/$i"; done
    find "$A/tree" -exec touch -d 2001-02-03 {} + # so that later writes differ by more than a second
    rsync -a "$A/tree/" "$B/copy/"
    diff -r "$B/tree" "$A/copy"
    echo more >>"$B/tree/numbers"
    rm "$B/tree/deep/7"
    rsync -ai --delete "$A/tree/" "$B/copy/" >"$T/done"
    is "$(printf '*deleting   deep/7\n.d..t...... deep/\n>f.st...... numbers')" env LC_ALL=C sort "$T/done"
    is '' rsync -ai --delete "$B/tree/" "$A/copy/"
}
