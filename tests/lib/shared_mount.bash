# One test file for both kinds of mount: `load kind`, and each test finds an empty mount at $M, whose store kv finds by
# KV_STORE. A mount costs more than most tests: the tests of a file share theirs, and each leaves it empty. What needs
# one of its own calls `mount_empty_store` itself.
#
# x.bats tests an embedded mount, where the store is in kvfs itself. x_over_unix.bats and x_over_tcp.bats are symbolic
# links to it: the same tests with a kvcored on the other side of a Unix socket or of TCP.

setup_file() { start_shared_mount; }

teardown_file() { stop_shared_mount; }

setup() { setup_shared; }

teardown() { teardown_shared; }

# start_shared_mount [ARGUMENT...]: as mount_empty_store.
start_shared_mount() {
    local T=$BATS_FILE_TMPDIR
    export KV_TEST_ONE=$T PATH=$KV_BIN:$PATH
    # Then each test has to say by itself that it is skipped.
    export NOT_SHARED=${KV_NO_MOUNT-$("$KV_TOP/scripts/fuse-check" 2>&1)}
    [ -z "$NOT_SHARED" ] || return 0
    mount_empty_store "$@"
    export SHARED_M=$M SHARED_STORE=$KV_STORE SHARED_SERVER=${SERVER_PID:-}
}

# start_shared_mount_and_tmpfs: a mount where several users and all kinds of nodes are allowed, and at $LOCAL a tmpfs to compare it with.
start_shared_mount_and_tmpfs() {
    export NOT_SHARED="needs root, to be several users and to mount a tmpfs" LOCAL=$BATS_FILE_TMPDIR/local
    [ "$(id -u)" -eq 0 ] || return 0
    mkdir "$LOCAL"
    mount -t tmpfs -o noatime none "$LOCAL" || return 0
    start_shared_mount -o allow_other,suid,dev
    make_traversable "$LOCAL"
}

stop_shared_mount() {
    T=$BATS_FILE_TMPDIR SERVER_PID=${SHARED_SERVER:-}
    [ -z "${LOCAL:-}" ] || umount "$LOCAL" || true
    teardown_kvfs
}

setup_shared() {
    setup_kvfs
    [ -z "$NOT_SHARED" ] || skip "$NOT_SHARED"
    M=$SHARED_M
    export KV_STORE=$SHARED_STORE
}

teardown_shared() {
    local status=0
    cd / || status=1
    [ -n "$NOT_SHARED" ] || find "$SHARED_M" ${LOCAL:+"$LOCAL"} -mindepth 1 -delete || status=1
    teardown_kvfs || status=1
    return $status
}

# mount_empty_store [ARGUMENT...]: mounts an empty store at $T/mnt, with these arguments to kvfs; sets M and KV_STORE.
mount_empty_store() {
    M=$T/mnt
    case $BATS_TEST_FILENAME in
    *_over_unix.bats)
        start_server
        ;;
    *_over_tcp.bats)
        start_server --listen 127.0.0.1:0
        KV_STORE=$(tcp_address)
        ;;
    *)
        KV_STORE=$T/data
        ;;
    esac
    export KV_STORE
    mount_kvfs "$KV_STORE" "$M" "$@"
}

# make_traversable FOLDER: bats makes its folders for one user; the others have to get through.
make_traversable() {
    local folder=$1 folders=()
    while [ -n "$folder" ]; do
        folders+=("$folder")
        folder=${folder%/*}
    done
    chmod a+x "${folders[@]}"
}
