#!/usr/bin/env bats
# Each descriptor on a mount of Redis has one whole value, whichever system call reads it and whoever writes it.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers
load mount

setup() {
    is_long
    setup_kvfs
}

read_through_the_page_cache() {
    seq 2000 | sed 's/.*/rpush growing &\nlpush shrinking &/' | seed
    python_here <<'END'
import mmap, socket, threading
def by_sendfile(fd):
    with open(os.memfd_create('copy'), 'rb') as out:
        while os.sendfile(out.fileno(), fd, out.tell(), 5000):
            pass
        return os.pread(out.fileno(), 1 << 20, 0)
opened = lambda name, flags=os.O_RDONLY: os.open(name, flags)
lines = [b'%d\n' % number for number in range(1, 2001)]
assert by_sendfile(opened('growing')) == b''.join(lines)
assert by_sendfile(opened('shrinking')) == b''.join(reversed(lines))

values = [b'A' * 10000, b'B' * 10000, b'C' * 5, b'D' * 20000]
readers = [redis('set', 'f', value) and opened('f') for value in values]
writer = opened('f', os.O_RDWR | os.O_TRUNC)
os.write(writer, b'written')
assert [by_sendfile(fd) for fd in readers + [writer]] == values + [b'written']
assert [mmap.mmap(fd, 0, mmap.MAP_PRIVATE)[:] for fd in readers] == values
assert len({os.fstat(fd).st_ino for fd in readers}) == 1
os.close(writer)
redis('set', 'truncated', 'whole')
reader = opened('truncated')
os.truncate('truncated', 1)
assert by_sendfile(reader) == b'whole'

redis('set', 'busy', values[0])
wrong = []
def read_often():
    for _ in range(300):
        try:
            with open('busy', 'rb', buffering=0) as file:
                value = by_sendfile(file.fileno())
        except OSError as error:
            value = str(error)
        wrong.extend([] if value in values else [(len(value), value[:50])])
threads = [threading.Thread(target=read_often) for _ in range(4)]
for thread in threads:
    thread.start()
server = socket.socket(socket.AF_UNIX)
server.connect(os.path.dirname(os.getcwd()) + '/a.sock')
while any(thread.is_alive() for thread in threads):
    for value in values:
        server.sendall(b'SET busy %s\r\n' % value), server.recv(99)
assert not wrong, wrong[:5]
END
}

@test "sendfile and private mappings read the descriptor's own value" {
    mount_redis
    read_through_the_page_cache
}

@test "sendfile reads one whole value if kvfs cannot see the caller" {
    mount_as_sidecar
    read_through_the_page_cache
}

@test "locks exclude descriptors with different values, and end with their owners" {
    mount_redis
    python_here <<'END'
import fcntl, signal, struct, threading
def opened():
    redis('append', 'f', 'x')
    return os.open('f', os.O_RDWR)
def in_child(code):
    return subprocess.run([sys.executable, '-Sc', 'import fcntl; f = open("f", "r+"); ' + code],
                          stderr=subprocess.DEVNULL).returncode
record = lambda kind, start=0, length=0: struct.pack('hhqqi4x', kind, 0, start, length, 0)

one, two = opened(), opened()
fcntl.flock(one, fcntl.LOCK_EX)
assert error_of(fcntl.flock, two, fcntl.LOCK_SH | fcntl.LOCK_NB) == 'EAGAIN'
signal.signal(signal.SIGALRM, lambda *_: os.stat('missing'))
signal.setitimer(signal.ITIMER_REAL, 0.2)
assert error_of(fcntl.flock, two, fcntl.LOCK_EX) == 'ENOENT'
waiter = threading.Thread(target=fcntl.flock, args=[two, fcntl.LOCK_EX])
waiter.start(), os.close(one), waiter.join()

fcntl.lockf(two, fcntl.LOCK_EX, 10, 5)
assert in_child('fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 14)') == 1
assert in_child('fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 15)') == 0
three = opened()
held = struct.unpack('hhqqi4x', fcntl.fcntl(three, fcntl.F_OFD_GETLK, record(fcntl.F_RDLCK)))
assert held[:4] == (fcntl.F_WRLCK, 0, 5, 10)
os.close(os.open('f', os.O_RDONLY))
assert in_child('fcntl.lockf(f, fcntl.LOCK_EX | fcntl.LOCK_NB)') == 0

fcntl.fcntl(three, fcntl.F_OFD_SETLK, record(fcntl.F_WRLCK))
os.close(os.dup(three))
assert error_of(fcntl.lockf, two, fcntl.LOCK_SH | fcntl.LOCK_NB) == 'EAGAIN'
os.close(three)
fcntl.lockf(two, fcntl.LOCK_SH)
END
}

@test "a writer that kvfs cannot see stores one whole value" {
    mount_as_sidecar
    local shell script
    for shell in bash dash; do
        for script in '{ printf a; SEEN; printf b; } >f' '{ /bin/printf a; SEEN; /bin/printf b; } >f' \
            'exec 3>f; printf a >&3; SEEN; printf b >&3' 'exec >f; (printf a); SEEN; printf b'; do
            seed <<<'set f old'
            $shell -c "${script/SEEN/redis_at a get f >$T/seen}"
            is old cat "$T/seen"
            wait_until redis_replies a '^ab$' get f
        done
    done
    python_here <<'END'
with open('f', 'w') as file:
    file.write('first'), file.flush()
    assert redis('get', 'f') == 'ab'
    file.write(',second')
assert redis('get', 'f') == 'first,second'
file = open('f', 'w')
file.write('lost'), file.flush(), redis('config', 'set', 'maxmemory', '1')
assert error_of(file.close) == 'ENOSPC'
END
}

@test "a supplementary group counts if kvfs cannot see the caller" {
    [ "$(id -u)" = 0 ] || skip "needs root"
    start_redis a
    seed <<<'set dir/key value'
    mount_as_sidecar gid=60100,umask=027,allow_other
    local user=(setpriv --reuid 60001 --regid 60001)
    is value "${user[@]}" --groups 60100 cat dir/key
    exits 1 'Permission denied' "${user[@]}" --groups 60100 rm -f dir/key
    exits 1 'Permission denied' "${user[@]}" --groups 60101 cat dir/key
}
