# Real programs that work on the mount at $M while a test injects faults: `load ../lib/workers`, after `load
# ../lib/shard`.

setup_workers() {
    M=$T/mnt
    export HOME=$T/home GIT_CONFIG_NOSYSTEM=1
    mkdir "$HOME"
    declare -gA WORKERS=()
}

teardown_workers() {
    local name status=0
    touch "$T/end"
    kill -CONT "${NODE_PID[@]}" 2>/dev/null || true
    # Stop the workers and unmount before the nodes stop, because the mount needs a primary to close its session.
    for name in "${!WORKERS[@]}"; do WAIT_S=10 wait_until process_ended "${WORKERS[$name]}" || status=1; done
    cd / && umount_all || status=1
    return $status
}

# The workers' step functions. Each gets the step number, starting at 1.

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

# start_worker STEP: runs the function STEP repeatedly in $M/STEP until $T/end exists. Appends the number of each
# completed step to $T/STEP.
start_worker() {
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
    ) >"$T/$1.output" 2>&1 3>&- &
    WORKERS[$1]=$!
}

steps_of() { wc -l <"$T/$1"; }

has_passed() { [ "$(steps_of "$1")" -gt "$2" ] || process_ended "${WORKERS[$1]}"; }

# workers_make_progress: asserts that every worker completes a step that starts after this call, and prints nothing.
workers_make_progress() {
    local name
    local -A before=()
    for name in "${!WORKERS[@]}"; do before[$name]=$(steps_of "$name"); done
    for name in "${!WORKERS[@]}"; do
        WAIT_S=60 wait_until has_passed "$name" $((before[$name] + 1))
        is '' cat "$T/$name.output"
        kill -0 "${WORKERS[$name]}"
    done
}

# stop_workers: lets every worker finish its step, and asserts that it has printed nothing.
stop_workers() {
    local name
    touch "$T/end"
    for name in "${!WORKERS[@]}"; do
        wait "${WORKERS[$name]}"
        is '' cat "$T/$name.output"
    done
}

# check_worker_results: verifies the results of commit, insert and compile.
check_worker_results() {
    git -C "$M/commit" fsck --strict --full
    is '' git -C "$M/commit" status --porcelain
    git -C "$M/commit" log --reverse --format=%s | cmp - "$T/commit"
    cmp "$M/commit/numbers" "$T/commit"
    is ok sqlite3 "$M/insert/db" 'PRAGMA integrity_check'
    is $((20 * $(steps_of insert))) sqlite3 "$M/insert/db" 'SELECT count(*) FROM t'
    sqlite3 "$M/insert/db" 'SELECT step FROM t GROUP BY step HAVING count(*) = 20' | cmp - "$T/insert"
    is "$(steps_of compile)" "$M/compile/program"
}
