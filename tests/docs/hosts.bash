# Runs the transcripts of the manual, such as docs/recipes.md, on the simulated hosts "server" and "client". Needs root.
#
# A host is one long-running shell with its own network, mount and PID namespaces, and with private overlays on /etc,
# /usr/sbin and /var/lib. Commands therefore run unchanged, with their real paths and ports and the real mount(8).
# Only systemctl, scp and sudo are stand-ins, and the packages' files are put in place directly (tests/packages tests
# the packages themselves).

# shellcheck source=tests/docs/transcript.bash
. "${BASH_SOURCE[0]%/*}/transcript.bash"

declare -gA HOST_PID=() HOST_FD=() HOST_T=()

needs_hosts() {
    setup_kvfs
    is_long
    needs_mount
    needs_root 'to simulate hosts'
    unshare --net --mount --pid --fork true 2>/dev/null || skip "cannot create namespaces here"
    grep -qw overlay /proc/filesystems || skip "the kernel has no overlayfs"
}

setup() {
    needs_hosts
    start_host server
    start_host client
    ip link add eth0 netns "${HOST_PID[server]}" type veth peer name eth0 netns "${HOST_PID[client]}"
    run_on server 'ip address add 192.0.2.1/24 dev eth0 && ip link set eth0 up'
    run_on client 'ip address add 192.0.2.2/24 dev eth0 && ip link set eth0 up'
    run_on server 'cp "$KV_TOP/scripts/kvcored.conf" /etc/kvfs && systemctl restart kvcored'
}

teardown() {
    [ ! -s "$T/server/kvcored.log" ] || tail -n 50 "$T/server/kvcored.log"
    stop_hosts
}

# Killing the init process of a PID namespace kills all its processes, which also removes the host's mounts.
stop_hosts() {
    local host
    for host in "${!HOST_PID[@]}"; do
        kill -KILL "${HOST_PID[$host]}"
        wait "${HOST_PID[$host]}" 2>/dev/null || true
    done
    teardown_kvfs
}

start_host() {
    local host=$1 fd
    mkdir -p "$T/$host"/{home,layers,etc/kvfs}
    mkfifo "$T/$host/input"
    env -u KV_PASSWORD HOME="$T/$host/home" T="$T" KV_TOP="$KV_TOP" KV_BIN="$KV_BIN" HOST_DIR="$T/$host" \
        KV_ADDRESS_CACHE=/run/address-cache \
        unshare --net --mount --pid --kill-child --mount-proc bash <"$T/$host/input" >"$T/$host/log" 2>&1 3>&- &
    HOST_PID[$host]=$!
    exec {fd}>"$T/$host/input"
    HOST_FD[$host]=$fd
    declare -f prepare_host scp sudo wait_until process_ended >&"$fd"
    run_on "$host" "prepare_host $T/$host"
}

# prepare_host DIRECTORY: runs in the host's shell. A failed mount ends that shell, so nothing reaches the real /etc.
prepare_host() {
    local dir layer
    mount -t tmpfs tmpfs "$1/layers" || exit
    for dir in /etc "$(readlink -f /sbin)" /var/lib; do
        layer=$1/layers/${dir##*/}
        mkdir -p "$layer"/{upper,work}
        mount -t overlay overlay -o "lowerdir=$dir,upperdir=$layer/upper,workdir=$layer/work" "$dir" || exit
    done
    mkdir -p /etc/kvfs /var/lib/kvfs
    mount --bind "$1/etc/kvfs" /etc/kvfs || exit
    for dir in /mnt /run /var/lib/kvfs; do mount -t tmpfs tmpfs $dir || exit; done
    printf '%s\n' '127.0.0.1 localhost' '192.0.2.1 server' '192.0.2.2 client' >/etc/hosts
    : >/etc/fstab
    # An upgrade changes the link /run/programs.
    mkdir /run/bin && ln -s "$KV_BIN" /run/programs || exit
    ln -sf /run/programs/kvfs /sbin/mount.kvfs
    ln -s "$KV_TOP/tests/docs/systemctl" /run/bin/systemctl
    ln -s systemctl /run/bin/systemd-run
    PATH=/run/bin:/run/programs:$PATH
    ip link set lo up && cd
}

# Stand-in for `scp -pq HOST:/etc/kvfs/FILE TARGET`.
scp() { cp -p "$T/${2/:/}" "$3"; }

# Keeps the files of /root inside the test.
sudo() { "${@/#\/root\//$HOME/}"; }

# add_users: creates the users in USER_ID on both hosts, each with the home directory /mnt/NAME.
add_users() {
    local host
    for host in server client; do run_on $host "$(declare -p USER_ID && declare -f create_users); create_users"; done
}

# Runs in a host's shell. The users may have no access to the checkout or to this machine's /dev/fuse.
create_users() {
    local name
    mkdir /mnt/bin && cp "$KV_BIN"/{kv,kvfs,kvcored} /mnt/bin && chmod -R a+rX /mnt/bin || return
    cp -a /dev/fuse /mnt/fuse && chmod 666 /mnt/fuse && mount --bind /mnt/fuse /dev/fuse || return
    for name in "${!USER_ID[@]}"; do
        echo "kv-$name:x:${USER_ID[$name]}:${USER_ID[$name]}::/mnt/$name:/bin/bash" >>/etc/passwd
        install -d -o "${USER_ID[$name]}" "/mnt/$name" || return
    done
}

# become_user HOST: the host's shell continues as the user of the same name, who reaches $T only through /run/test.
become_user() {
    local id=${USER_ID[$1]}
    chmod 777 "$T"
    run_on "$1" 'mkdir /run/test && mount --bind "$T" /run/test'
    # A change of user would clear the signal by which teardown ends the shell.
    echo "exec setpriv --reuid $id --regid $id --clear-groups --pdeathsig keep" \
        "env -C /mnt/$1 HOME=/mnt/$1 PATH=/mnt/bin:/usr/bin:/bin bash" >&"${HOST_FD[$1]}"
    HOST_T[$1]=/run/test
}

# run_on HOST COMMAND: fails if the command does. Its output is left in $T/output.
run_on() {
    rm -f "$T/status" "$T/output"
    printf '{ %s\n} >%q 2>&1 </dev/null; echo $? >%q\n' "$2" "${HOST_T[$1]:-$T}"/{output,status} >&"${HOST_FD[$1]}"
    wait_until test -s "$T/status" && [ "$(<"$T/status")" = 0 ] && return 0
    echo "failed on $1: $2"
    cat "$T/output" "$T/$1/log"
    return 1
}
