# Runs one test file against each kind of mount: `load ../lib/shared_mount`. Each test gets an empty mount at $M, and
# KV_STORE names its store. Mounting costs more than most tests, so the tests of a file share one mount, which teardown
# empties. A test that needs a private mount calls mount_empty_store.
#
# x.bats tests a mount with an embedded store. x_over_unix.bats and x_over_tcp.bats are symbolic links to it, and run
# the same tests against a kvcored over a Unix socket or TCP.

setup_file() { start_shared_mount; }

teardown_file() { stop_shared_mount; }

setup() { setup_shared; }

teardown() { teardown_shared; }

# start_shared_mount [ARGUMENT...]: mounts the file's shared store; the arguments go to kvfs.
start_shared_mount() {
    local T=$BATS_FILE_TMPDIR
    export KV_TEST_ONE=$T PATH=$KV_BIN:$PATH KV_ADDRESS_CACHE=$T/address-cache
    # If mounting is impossible, record the reason, because each test has to skip itself.
    export NOT_SHARED=${KV_NO_MOUNT-$("$KV_TOP/scripts/fuse-check" 2>&1)}
    [ -z "$NOT_SHARED" ] || return 0
    mount_empty_store "$@"
    export SHARED_M=$M SHARED_STORE=$KV_STORE SHARED_SERVER=${SERVER_PID:-}
}

# start_shared_mount_and_tmpfs: mounts kvfs with allow_other, suid and dev, and a tmpfs at $LOCAL to compare it with.
start_shared_mount_and_tmpfs() {
    export NOT_SHARED="needs root, to be several users and to mount a tmpfs" LOCAL=$BATS_FILE_TMPDIR/local
    [ "$(id -u)" -eq 0 ] || return 0
    mkdir "$LOCAL"
    NOT_SHARED="needs CAP_SYS_ADMIN to mount a tmpfs"
    mount -t tmpfs -o noatime none "$LOCAL" || return 0
    # Before Linux 6.6, tmpfs has no user attributes. Those in security.* can also be read by every user.
    setfattr -n user.probe "$LOCAL" 2>/dev/null || export KV_XATTR_PREFIX=security.
    start_shared_mount -o allow_other,suid,dev
    make_traversable "$LOCAL"
}

# start_shared_mount_beside_shm: for an ordinary user, who cannot mount a tmpfs. $LOCAL is a directory in /dev/shm.
start_shared_mount_beside_shm() {
    export NOT_SHARED="needs root, or a tmpfs at /dev/shm that has user attributes and allows programs" LOCAL=
    [[ $(stat -fc %T /dev/shm) == tmpfs && $(findmnt -no OPTIONS -T /dev/shm) != *noexec* ]] || return 0
    LOCAL=$(mktemp -d /dev/shm/kvtest.XXXXXX) && setfattr -n user.probe "$LOCAL" || return 0
    start_shared_mount
}

stop_shared_mount() {
    T=$BATS_FILE_TMPDIR SERVER_PID=${SHARED_SERVER:-}
    [ -z "${LOCAL:-}" ] || umount "$LOCAL" || rm -rf "$LOCAL"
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
    [[ -n $NOT_SHARED || -z ${LOCAL:-} || $EUID -eq 0 ]] || chmod -R u+rwX "$SHARED_M" "$LOCAL" || status=1
    [ -n "$NOT_SHARED" ] || find "$SHARED_M" ${LOCAL:+"$LOCAL"} -mindepth 1 -delete || status=1
    teardown_kvfs || status=1
    return $status
}

# mount_empty_store [ARGUMENT...]: mounts an empty store at $T/mnt; the arguments go to kvfs. Sets M and KV_STORE.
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

# make_traversable DIR: lets other users traverse DIR and those of its ancestors that bats has created.
make_traversable() {
    local folder=$1 folders=()
    while [[ $folder == "$BATS_RUN_TMPDIR"* ]]; do
        folders+=("$folder")
        folder=${folder%/*}
    done
    chmod a+x "${folders[@]}"
}
