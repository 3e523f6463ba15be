#!/usr/bin/env bats
# Real programs on a mount of a shard that sentinels fail over: they notice pauses, and nothing else.

load ../lib
load ../expect
load ../shard
load ../sentinel

setup() {
    setup_sentinels
    M=$T/mnt
    export HOME=$T/home GIT_CONFIG_NOSYSTEM=1
    mkdir "$HOME"
    declare -gA WORKERS=()
}

teardown() {
    local status=0
    touch "$T/end"
    kill -CONT "${NODE_PID[@]}" 2>/dev/null || true
    # The mount goes first: it wants to say goodbye to a primary.
    for name in "${!WORKERS[@]}"; do WAIT_S=10 wait_until process_ended "${WORKERS[$name]}" || status=1; done
    cd / && umount_all || status=1
    teardown_sentinels && return $status
}

# The steps of the three workers. Each is given its number, from 1 on.

commit() {
    [ "$1" != 1 ] || git init -q -b main
    seq "$1" >"file-$(($1 % 7))"
    echo "$1" >>numbers
    git add .
    git -c user.name=Tester -c user.email=tester@example.org commit -qm "$1"
    [ $(($1 % 10)) != 0 ] || git gc -q
}

insert() {
    [ "$1" != 1 ] || sqlite3 db 'CREATE TABLE t(step INTEGER, v TEXT); CREATE INDEX by_v ON t(v);'
    sqlite3 -bail db "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 20)
        INSERT INTO t SELECT $1, hex(randomblob(40)) FROM n;
        BEGIN; DELETE FROM t WHERE step > $1 - 3; ROLLBACK;"
}

compile() {
    printf 'int part(void) { return %d; }\n' "$1" >part.c
    printf 'int part(void), printf(const char *, ...);\nint main(void) { printf("%%d", part()); }\n' >main.c
    TMPDIR=$PWD cc -o program main.c part.c
    [ "$(./program)" = "$1" ]
}

# begin_work STEP: again and again in a directory of that name, until $T/end is there. $T/STEP gets a line for each.
begin_work() {
    mkdir "$M/$1"
    : >"$T/$1"
    (
        trap - DEBUG ERR
        set -e
        cd "$M/$1"
        for ((step = 1; ; step++)); do
            [ ! -e "$T/end" ] || exit 0
            "$1" $step
            echo $step >>"$T/$1"
        done
    ) >"$T/$1.said" 2>&1 3>&- &
    WORKERS[$1]=$!
}

steps_of() { wc -l <"$T/$1"; }

has_passed() { [ "$(steps_of "$1")" -gt "$2" ] || process_ended "${WORKERS[$1]}"; }

# all_get_on: each makes a whole step from now on, without a word.
all_get_on() {
    local name
    local -A before=()
    for name in "${!WORKERS[@]}"; do before[$name]=$(steps_of "$name"); done
    for name in "${!WORKERS[@]}"; do
        WAIT_S=60 wait_until has_passed "$name" $((before[$name] + 1))
        is '' cat "$T/$name.said"
        kill -0 "${WORKERS[$name]}"
    done
}

# find_primary: sets PRIMARY, if all are in sync.
find_primary() {
    local address
    address=$(ask s1 shards cache | jq -r '.[0] | select(.state == "ok" and .in_sync == 3) | .primary')
    for PRIMARY in a b c; do
        [ "$address" != "$(address_of $PRIMARY)" ] || return 0
    done
    return 1
}

@test "git, sqlite3 and a compiler work through five failovers in a row, and their results are right" {
    local name signal
    start_watched
    mount_kvfs "$WATCHED" "$M"
    for name in commit insert compile; do begin_work $name; done
    all_get_on
    for signal in KILL STOP KILL STOP KILL; do
        wait_until find_primary
        if [ $signal = KILL ]; then kill_node "$PRIMARY"; else kill -STOP "${NODE_PID[$PRIMARY]}"; fi
        all_get_on
        if [ $signal = KILL ]; then start_node "$PRIMARY"; else kill -CONT "${NODE_PID[$PRIMARY]}"; fi
    done
    touch "$T/end"
    for name in "${!WORKERS[@]}"; do
        wait "${WORKERS[$name]}"
        is '' cat "$T/$name.said"
    done

    # A new mount has nothing cached.
    umount_kvfs "$M"
    mount_kvfs "$WATCHED" "$M"
    git -C "$M/commit" fsck --strict --full
    is '' git -C "$M/commit" status --porcelain
    git -C "$M/commit" log --reverse --format=%s | cmp - "$T/commit"
    cmp "$M/commit/numbers" "$T/commit"
    is ok sqlite3 "$M/insert/db" 'PRAGMA integrity_check'
    is $((20 * $(steps_of insert))) sqlite3 "$M/insert/db" 'SELECT count(*) FROM t'
    sqlite3 "$M/insert/db" 'SELECT step FROM t GROUP BY step HAVING count(*) = 20' | cmp - "$T/insert"
    is "$(steps_of compile)" "$M/compile/program"
}
