# The shipped units under a real systemd. It runs in User-Mode Linux without a network, whose root is this machine's,
# read-only, and sees no other units.

load ../lib/common
load ../lib/expect
load ../lib/ports

@test "a node reports readiness while it waits for another member" {
    /usr/bin/python3 - "$T" "$(reserve_ports 127.0.0.1)" <<'PYTHON'
import os, socket, subprocess, sys
os.chdir(sys.argv[1])
with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
    manager.bind("")
    manager.settimeout(60)
    os.environ["NOTIFY_SOCKET"] = "@" + manager.getsockname()[1:].decode()
    with subprocess.Popen(["kvcored", "--listen", ":0", "--dir", "data", "--replica-of", "127.0.0.1:" + sys.argv[2]]) as node:
        try:
            assert manager.recv(100) == b"READY=1"
        finally:
            node.terminate()
PYTHON
}

@test "the units start with large root-only files, keep them private, and get changes by a reload" {
    is_long
    needs_root 'to boot a guest from the root file system'
    command -v linux.uml >/dev/null && [ -x /lib/systemd/systemd ] ||
        skip "needs User-Mode Linux and systemd: run scripts/install long"
    ! grep -qa "lib[at]san" "$KV_BIN/kvcored" || skip "a sanitizer needs more address space than the guest has"
    local program
    mkdir -p "$T/guest/units" "$T/guest/none" "$T/guest/bin"
    for program in kvcored kvsentinel kvproxy; do
        sed 's,/usr/local/bin/,/run/bin/,; /^Restart=/d; s/^\[Unit\]/&\nDefaultDependencies=no/
            s,^\[Service\],&\nStandardOutput=append:/run/log,' "$KV_TOP/scripts/systemd/$program.service" >"$T/guest/units/$program.service"
    done
    printf '%s\n' '[Unit]' DefaultDependencies=no '[Service]' 'ExecStart=/bin/bash /run/test' StandardOutput=tty \
        TTYPath=/dev/console >"$T/guest/units/test.service"
    cp "$KV_BIN"/{kv,kvcored,kvsentinel,kvproxy} "$T/guest/bin"
    "$KV_TOP/tests/failover/certify" "$T/guest" first second
    echo "alice $(openssl passwd -6 sesame) read=/" >"$T/guest/alice"
    cat >"$T/guest/test" <<'SCRIPT'
trap 'echo "failed: $BASH_COMMAND"' ERR
trap 'tail -n 30 /run/log; systemctl poweroff -ff' EXIT
set -e
PATH=/run/bin:$PATH
until_ok() { for _ in {1..300}; do "$@" >/dev/null 2>&1 && return || sleep 0.1; done; false; }
serves() { openssl s_client -connect 127.0.0.1:7400 </dev/null | grep "^subject=.*$1"; }
warns() { kv info clients | grep 'systemctl reload'; }
ip link set lo up
cd /etc/kvfs
umask 077
mkdir tls
cp /run/first.pem tls/node.pem
export KV_PASSWORD=0123456789012345678901234567890123456789
echo $KV_PASSWORD >password
seq -f 'u%g $y$j9T$aaaaaaaaaaaaaaaaaaaaaa$bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb read=config write=jobs' 12000 >users
truncate -s 50M dump
echo 'password-file = /etc/kvfs/password  users-file = /etc/kvfs/users' | tee kvcored.conf kvsentinel.conf >kvproxy.conf
echo 'tls-cert-file = /etc/kvfs/tls/node.pem' >>kvcored.conf
echo 'dir = /var/lib/kvfs-sentinel  sentinels = {127.0.0.1}' >>kvsentinel.conf
echo 'store = "kv://127.0.0.1"' >>kvproxy.conf
systemctl start kvcored kvsentinel kvproxy
for port in 7400 27400 7500; do kv -s kv://127.0.0.1:$port ping; done
head -c 8M /dev/urandom | kv -s kv://127.0.0.1:7500 set large # needs system calls that small values do not
until_ok serves first
test ! -e /run/kvcored-copies/current/etc/kvfs/dump
test -e /run/kvcored-copies/current/etc/kvfs/password
test -z "$(setpriv --reuid 65534 --regid 65534 --clear-groups cat /run/*-copies/*/etc/kvfs/password 2>/dev/null)"

cat /run/alice >>users
cp /run/second.pem tls/node.pem
until_ok warns
systemctl reload kvcored
until_ok kv -s kv://alice:sesame@127.0.0.1 ls
until_ok serves second
test "$(ls /run/kvcored-copies | wc -l)" = 2
systemctl stop kvcored kvsentinel kvproxy
test -z "$(compgen -G '/run/*-copies')"
for program in kvcored kvsentinel kvproxy; do
    systemctl show --property=Before $program | grep remote-fs-pre.target
    echo invalid >>$program.conf
    if systemctl start $program; then false; fi
done
echo "all passed"
SCRIPT
    cat >"$T/init" <<SCRIPT
#!/bin/bash
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc
mount -t tmpfs -o mode=755 tmpfs /run
cp -r "$T"/guest/* /run
mkdir -p /run/etc/kvfs
cp /etc/{passwd,group,os-release,ld.so.cache} /run/etc
mount --bind /run/etc /etc
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
mount -t tmpfs -o mode=755 tmpfs /var
mkdir /var/lib /var/tmp
mount -t tmpfs tmpfs /tmp
export SYSTEMD_UNIT_PATH=/run/units SYSTEMD_GENERATOR_PATH=/run/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/run/none
exec /lib/systemd/systemd --system --unit=test.service --log-target=console --show-status=no
SCRIPT
    chmod 755 "$T/init"
    timeout -k 2 200 setsid -w linux.uml mem=800M uml_dir="$T" rootfstype=hostfs rootflags=/ ro init="$T/init" con=null \
        con0=fd:0,fd:1 quiet </dev/null 2>&1 3>&- | tee "$T/console"
    grep -aq 'all passed' "$T/console"
}
