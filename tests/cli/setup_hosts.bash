# Hosts for kv setup. A host is a mount namespace with its own /etc, /run and /var/lib, in a private network.
# A script replaces systemctl; tests/systemd has hosts with the real one.

setup() {
    is_long
    needs_root 'to create hosts and switch users'
    needs_mount
    skip_in sidecar 'the mounts must be in the namespaces of the hosts'
    setup_kvfs
    cd "$T"
    setpriv --reuid 1000 --regid 1000 --groups 2000 true || skip 'cannot switch users'
    HOST_BUILD=$KV_BIN/.. HOST_PIDS=()
    start_network
    mkdir sbin
    ln -s /run/build/bin/kvfs sbin/mount.kvfs
    cp "$KV_TOP/tests/lib/timeout-options" sbin
    cat >sbin/systemctl <<'END'
#!/bin/sh
echo "$*" >>/etc/systemctl.log
[ ! -e "/etc/fail-$1" ] || exit 1
case $1-$2 in
start-kvproxy | restart-kvproxy)
    if [ -s /etc/kvproxy.pid ]; then
        [ "$1" = restart ] || exit 0
        kill "$(cat /etc/kvproxy.pid)"
    fi
    flock /etc/kvproxy.lock rm -f /etc/kvproxy.pid /run/ready
    mkfifo /run/ready
    flock -F /etc/kvproxy.lock kvproxy --config /etc/kvfs/kvproxy.conf >/run/ready 2>/etc/kvproxy.log 3>&- &
    read -r _ </run/ready && echo $! >/etc/kvproxy.pid
    exit ;;
esac
case $1 in
restart)
    kvcored --config /etc/kvfs/kvcored.conf $(timeout-options kvcored) >/etc/kvcored.log 2>&1 3>&- &
    echo $! >/etc/kvcored.pid ;;
start) [ "$2" = kvcored ] || mount "$2" ;;
reload) kill -USR1 "$(cat /etc/kvcored.pid)" ;;
esac
END
    chmod +x sbin/systemctl
}

teardown() {
    local pid
    [ "$(type -t kill_libraries)" != function ] || kill_libraries
    tail -n 40 "$T"/*/kvcored.log 2>/dev/null || true
    for pid in "${HOST_PIDS[@]}"; do nsenter --mount --target "$pid" umount /run/kv '/run/a b' 2>/dev/null || true; done
    for pid in "${HOST_PIDS[@]}" $(cat "$T"/*/{kvcored,kvproxy}.pid 2>/dev/null); do
        kill "$pid" || true
        wait_until process_ended "$pid"
    done
    [ ! -d "$T/s3" ] || stop_s3
    stop_network
    teardown_kvfs
}

# start_host NAME: `on-NAME COMMAND` then runs a command there. The directory NAME is the host's /etc.
start_host() {
    install -d "$1" "$1/kvfs"
    cp /etc/ld.so.cache "$1"
    cp "$KV_TOP/scripts/kvcored.conf" "$1/kvfs"
    echo '127.0.0.1 localhost a b c d' >"$1/hosts"
    printf '%s: files\n' hosts group passwd >"$1/nsswitch.conf"
    echo 'team:x:2000:' >"$1/group"
    printf '# no newline' >"$1/fstab"
    chmod -R a+rX "$1"
    # shellcheck disable=SC2016
    inside unshare --mount sh -ec 'mount -n -t tmpfs none /run; mkdir -p /run/build /run/systemd/system
        mount --bind "$2" /run/build; mount --bind sbin /sbin; mount --bind "$1" /etc; mount -t tmpfs none /var/lib
        touch /etc/up; exec sleep infinity' sh "$1" "$HOST_BUILD" 3>&- &
    HOST_PIDS+=($!)
    printf '#!/bin/sh\nexec nsenter --net --mount --target %s env -u KV_CONFIG -u XDG_CONFIG_HOME %s "$@"\n' $! \
        'HOME=/run KV_ADDRESS_CACHE=/run/address-cache PATH=/run/build/bin:/sbin:/usr/bin:/bin' >"network/on-$1"
    chmod +x "network/on-$1"
    wait_until test -e "$1/up"
}

# installs STATUS PATTERN HOST FILE ARGUMENT...: like `exits`, for kv with kvfs-setup/FILE as its input.
# shellcheck disable=SC2016
installs() { exits "$1" "$2" sh -c 'exec "$@" <"$0"' "kvfs-setup/$4" "on-$3" kv "${@:5}"; }

start_server_host() {
    start_host "$1"
    installs 0 'started kvcored' "$1" "$1.server" setup server
}

simulate_ssh() {
    # shellcheck disable=SC2016
    printf '#!/bin/sh\nexec "on-${2#*@}" sh -c "$3"\n' >network/ssh
    chmod +x network/ssh
}

# as_user HOST GID SCRIPT
as_user() { "on-$1" setpriv --reuid 1000 --regid "$2" --clear-groups sh -ec "$3"; }
