#!/usr/bin/env bats
# The file system operations of a mount of Redis.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers
load mount

calls_of() { redis_at a info commandstats | sed -n "s/^cmdstat_$1:calls=\([0-9]*\).*/\1/p"; }

@test "keys are listed, read, written and removed" {
    start_redis a
    seed <<<$'set app:user:1:name Ann\nset app:top 12345 ex 1000\nset other x\nhset app:h f v\nrpush app:l a b'
    mount_redis sep=:,prefix=app:
    is $'h\nl\ntop\nuser' ls
    is Anna$'\n'b cat user/1/name l
    is '5 644 1' stat -c '%s %a %h' top
    echo new >top
    echo field >h/g
    is new redis_at a get app:top
    is field redis_at a hget app:h g
    (($(redis_at a ttl app:top) > 0))
    exits 1 'Invalid argument' touch a:b
    rm -r ./*
    is other redis_at a keys '*'
}

@test "a file is stored once, and never empty or in part" {
    is_long
    mount_redis
    local shell
    seed <<<'set f old'
    exec 5>f
    is old redis_at a get f
    is old cat f
    /bin/echo one >&5
    is old redis_at a get f
    is 4 stat -c %s f
    is one cat f
    /bin/echo two >&5
    exec 5>&-
    is $'one\ntwo' redis_at a get f
    echo x >f
    is x redis_at a get f
    is 3 echo "$(calls_of set)"

    for shell in bash dash; do
        is x $shell -c '{ echo a; echo log >/dev/null; redis_at a get f >&3; echo b; } 3>&1 >f; cat f >g; echo x >f'
        is $'a\nb' redis_at a get g
    done
    python_here <<<"os.write(os.open('g', os.O_WRONLY | os.O_TRUNC), b'exec'), os.execlp('true', 'true')"
    is exec redis_at a get g

    : >f
    is '' cat f
    wait_until redis_replies a '^0$' strlen f
    touch touched
    is 1 redis_at a exists touched
    : >>empty
    wait_until redis_replies a '^1$' exists empty
    seed <<<'set t abcdef ex 1000'
    truncate -s 2 t
    is ab redis_at a get t
    python_here <<'END'
os.truncate('t', 4)
assert redis('get', 't') == 'ab\0\0' and int(redis('ttl', 't')) > 0
fd = os.open('t', os.O_RDWR)
os.pwrite(fd, b'X', 1)
assert redis('get', 't') == 'ab\0\0'
os.fsync(fd)
assert redis('get', 't') == 'aX\0\0'
os.pwrite(fd, b'Y', 1)
assert error_of(os.pwrite, fd, b'x', 512 << 20) == error_of(os.close, fd) == 'EFBIG'
assert redis('get', 't') == 'aX\0\0'
END
    truncate -s 600M "$T/sparse"
    exits 1 'too large' cp "$T/sparse" t
    is 4 stat -c %s t
}

@test "a redirection does not undo what another descriptor has written" {
    is_long
    mount_redis
    local command
    for command in 'echo new >/dev/stdout' 'echo new >>/dev/stdout' 'echo new | dd of=f conv=notrunc status=none' \
        'printf n; printf e >>f; echo w >>f' 'echo new 2>f'; do
        seed <<<'set f "the old value"'
        bash -c "{ $command; } >f"
        mv f final # waits for the store that follows the last close
        is new redis_at a get final
    done
    python_here <<'END'
redis('set', 'f', 'old')
writer, appender = os.open('f', os.O_WRONLY | os.O_TRUNC), os.open('f', os.O_WRONLY | os.O_APPEND)
os.write(writer, b'1'), os.write(appender, b'2')
assert redis('get', 'f') == 'old'
os.fsync(appender)
assert redis('get', 'f') == '12'
END
}

@test "each descriptor has its own value, also after a rename or unlink" {
    is_long
    mount_redis
    python_here <<'END'
import mmap, threading
redis('set', 'f', 'first')
reader = os.open('f', os.O_RDONLY)
redis('set', 'f', 'the second')
assert (os.stat('f').st_size, os.fstat(reader).st_size, os.read(reader, 99)) == (10, 5, b'first')
assert error_of(mmap.mmap, reader, 5, mmap.MAP_SHARED, mmap.PROT_READ) == 'ENODEV'

create = lambda name: os.open(name, os.O_RDWR | os.O_CREAT | os.O_TRUNC)
one, two = create('f'), create('f')
os.write(one, b'a long value'), os.write(two, b'short')
os.close(one)
assert redis('get', 'f') == 'a long value'
closer = threading.Thread(target=os.close, args=[two])
closer.start(), closer.join()
assert redis('get', 'f') == 'short'

fd = create('new')
os.write(fd, b'12')
assert sorted(os.listdir()) == ['f', 'new'] and redis('exists', 'new') == '0'
os.rename('new', 'renamed')
os.write(fd, b'34'), os.close(fd)
assert redis('get', 'renamed') == '1234' and redis('exists', 'new') == '0'

for remove in os.unlink, lambda name: os.rename('renamed', name):
    fd = create('lost')
    os.write(fd, b'12')
    remove('lost')
    os.write(fd, b'34'), os.fsync(fd)
    assert os.pread(fd, 9, 0) == b'1234' and os.fstat(fd).st_nlink == 0
    os.close(fd)
    assert redis('get', 'lost') == ('' if remove == os.unlink else '1234')
    redis('set', 'renamed', '1234')
END
}

@test "appends interleave with those of other clients, and O_EXCL and locks exclude" {
    is_long
    mount_redis
    python_here <<'END'
fd = os.open('log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
os.write(fd, b'1'), redis('append', 'log', '2'), os.write(fd, b'3')
assert redis('get', 'log') == '123' and os.fstat(fd).st_size == 3
os.ftruncate(fd, 1), os.write(fd, b'4'), os.close(fd)
assert redis('get', 'log') == '14'
redis('hset', 'h', 'other', '')
one, two = (os.open('h/log', os.O_WRONLY | os.O_CREAT | os.O_APPEND) for _ in range(2))
os.write(one, b'1'), os.write(two, b'2'), os.write(one, b'3'), os.close(one), os.close(two)
assert redis('hget', 'h', 'log') == '123'
fd = os.open('lock', os.O_WRONLY | os.O_CREAT | os.O_EXCL)
assert redis('setnx', 'lock', 'x') == '0'
assert error_of(os.open, 'lock', os.O_WRONLY | os.O_CREAT | os.O_EXCL) == 'EEXIST'
assert error_of(os.symlink, 'log', 'x') == error_of(os.link, 'log', 'x') == error_of(os.mkfifo, 'x') == 'EPERM'
END
    exits 7 '' flock log flock -n -E 7 log true
}

@test "directories exist while they have keys, or were made or emptied here" {
    is_long
    mount_redis
    seed <<<$'set a 1\nset a/b 2\nset p/q/r 3\nset p/s 4\nset "x//y" 5'
    is $'@value\nb' env LC_ALL=C ls a
    is 15 cat a/@value x/%/y
    local number
    number=$(stat -c %i p/s)
    python_here <<'END'
for _ in range(20):
    redis('set', 'p/q/r', '3'), os.stat('p/q/r'), redis('del', 'p/q/r')
    assert error_of(os.stat, 'p/q') == 'ENOENT'
os.makedirs('empty/inner')
os.rename('empty', 'moved')
assert os.listdir('moved') == ['inner']
assert error_of(os.rmdir, 'moved') == error_of(os.rmdir, 'p') == error_of(os.rename, 'moved', 'p') == 'ENOTEMPTY'
assert error_of(os.mkdir, 'a/@value') == 'EEXIST' and error_of(os.mkdir, 'p/@value') == 'EINVAL'
END
    mkdir copy
    cp a/@value copy
    cp a/b copy
    is 12 cat copy/@value copy/b
    rm -r copy
    rm p/s
    is '' ls p
    echo 4 >p/s
    is "$number" stat -c %i p/s
    mv p moved/inner/
    is 4 redis_at a get moved/inner/p/s
    rm -r a moved x
    is '' ls
    is 0 redis_at a dbsize
}

@test "a listing shows each lasting name once while others come and go" {
    is_long
    start_redis a
    seq 3000 | sed 's,.*,set d/& v\nhset h & v,' | seed
    mount_redis
    python_here <<'END'
for dir in 'd', 'h':
    seen = []
    for entry in os.scandir(dir):
        seen.append(entry.name)
        if len(seen) % 10 == 0 and entry.name.isdigit():
            os.unlink(entry.path)
            with open(f'{dir}/new{len(seen)}', 'w') as file:
                file.write('v')
    assert len(seen) == len(set(seen)) and set(map(str, range(1, 3001))) <= set(seen)
END
}

@test "a hash is a writable directory" {
    is_long
    mount_redis
    local long time
    long=$(printf %0300d 7)
    seed <<<"hset h name Ann a/b slash '' empty $long long"$'\nexpire h 1000\nhset u:1 f v\nset u:1/x y'
    is slashemptylongv cat h/%a%2Fb h/% h/%+*/%-* u:1/@value/f
    time=$(cat h/name >/dev/null && stat -c %y h/name)
    echo 1 >h/other
    is "$time" stat -c %y h/name
    seed <<<'hset h name Amy'
    [ "$(stat -c %y h/name)" != "$time" ]
    sed -i s/Amy/Bob/ h/name
    echo by >>h/name
    is Bobby redis_at a hget h name
    exits 1 'not permitted' mkdir h/dir
    mv h renamed
    is 5 redis_at a hlen renamed
    (($(redis_at a ttl renamed) > 0))
    mv renamed/name moved
    is Bobby redis_at a get moved
    rm -r renamed/*
    is 0 redis_at a exists renamed
    echo again >renamed/f
    is again redis_at a hget renamed f
    rm -r ./*
    is 0 redis_at a dbsize
}

@test "lists, sets, sorted sets and streams are read-only lines" {
    is_long
    start_redis a
    seq 1100 | sed 's/.*/rpush list &\nsadd set m&\nzadd zset -& &\nxadd stream &-1 f &/' | seed
    seed <<<'rpush odd "two\nlines" " x" plain'
    mount_redis
    is "$(seq 1100)" cat list
    is "$(seq 1100 | sed s/^/m/ | sort)" sort set
    is "$(seq 1100 | tac)" cat zset
    is "$(seq 1100 | sed 's/.*/&-1\tf\t&/')" cat stream
    is "\$'two\\nlines'"$'\n'"\$' x'"$'\n'plain cat odd
    is '26 444' stat -c '%s %a' odd
    is "$(seq 1100)" sh -c 'tar c list | tar xO'
    exits 1 'Permission denied' tee list
    mv list moved
    is 1100 redis_at a llen moved
}

sent_bytes() { redis_at a info stats | sed -n 's/^total_net_output_bytes:\([0-9]*\).*/\1/p'; }

@test "large elements are read in small pages, and stat reads only a few" {
    is_long
    start_redis a --client-output-buffer-limit 'normal 12mb 0 0'
    is OK redis_at a eval 'for i = 1, 200 do
            local text = string.format("%03d", i) .. string.rep("x", 99996)
            redis.call("rpush", "list", text) redis.call("sadd", "set", text) redis.call("hset", "hash", i, text)
        end return "OK"' 0
    mount_redis
    local before
    before=$(sent_bytes)
    is 20000000 stat -c %s list
    (($(sent_bytes) - before < 2000000))
    is "$(seq -w 200)" cut -c -3 list
    is "$(seq -w 200)" sh -c 'cut -c -3 set | sort'
    is "$(seq 200)" sh -c 'ls hash | sort -n'
}

@test "a rename keeps the target's expiry, also between slots" {
    is_long
    REDIS_REPLICAS=no start_redis_cluster
    mount_redis
    local source
    for source in '{target}.tmp' other; do
        is OK redis_at a -c set target old ex 1000
        echo "$source" >"$source"
        mv "$source" target
        is "$source" redis_at a -c get target
        (($(redis_at a -c ttl target) > 500))
        is OK redis_at a -c set "$source" new ex 100
        mv "$source" target
        (($(redis_at a -c ttl target) <= 100))
        is target ls
    done
}

@test "a renamed directory keeps the types and expiries of its keys" {
    is_long
    REDIS_REPLICAS=no start_redis_cluster
    redis_at a -c >"$T/seed.out" <<<$'set d own\nset d:s v ex 1000\nhset d:x:h f v\nrpush d:x:y:l a b\nsadd d:x m\nset dd v'
    mount_redis sep=:
    mkdir d/empty
    mv d e
    is $'dd\ne' ls
    is $'@value\nempty\ns\nx' env LC_ALL=C ls e
    is own redis_at a -c get e
    is hash redis_at a -c type e:x:h
    is list redis_at a -c type e:x:y:l
    is set redis_at a -c type e:x
    (($(redis_at a -c ttl e:s) > 500))
}

@test "files that are open follow the rename of their directory or hash" {
    is_long
    start_redis a
    seq 300 | sed 's,.*,set d/& v,' | seed
    seed <<<$'hset h f v\nexpire h 1000'
    mount_redis
    python_here <<'END'
import threading
draft, field = (os.open(name, os.O_WRONLY | os.O_CREAT) for name in ('d/draft', 'h/draft'))
log = os.open('d/log', os.O_WRONLY | os.O_CREAT | os.O_APPEND)
count = os.write(log, b'x')
os.write(draft, b'1'), os.write(field, b'2'), os.rename('h', 'g')
mover = threading.Thread(target=os.rename, args=['d', 'e'])
mover.start()
while mover.is_alive():
    count += os.write(log, b'x')
os.close(draft), os.close(field)
assert sorted(os.listdir()) == ['e', 'g'] and redis('dbsize') == '303' and redis('strlen', 'e/log') == str(count)
assert redis('get', 'e/draft') + redis('hget', 'g', 'draft') == '12' and int(redis('ttl', 'g')) > 500
END
}

@test "an open file whose new path is no key is not stored under another key" {
    is_long
    mount_with_log prefix=app:
    cd "$M"
    python_here <<'END'
os.mkdir('d')
fd = os.open('d/f', os.O_WRONLY | os.O_CREAT)
os.write(fd, b'value'), os.rename('d', '%+' + 'x' * 253)
assert error_of(os.close, fd) == 'EINVAL' and redis('dbsize') == '0'
END
    is value cat "$T"/kvfs-unwritten-*
}

@test "a rename never turns another type into a string, and a failed removal leaves no directory" {
    is_long
    start_redis a
    seed <<<$'rpush list a\nhset h f v\nhset g f v\nset d/f v'
    mount_redis
    exits 4 'not permitted' sed -i s/a/b/ list
    exits 1 'not permitted' mv list h/
    exits 1 'not permitted' mv g h/
    is list redis_at a type list
    seed <<<'acl setuser default -unlink -rename -renamenx'
    exits 1 'Permission denied' rm d/f
    exits 1 'Permission denied' mv d/f f
    exits 1 'Permission denied' mv d e
    seed <<<'del d/f'
    is $'g\nh\nlist' ls
}

@test "a position in a listing stays valid, and an open directory keeps no names" {
    is_long
    needs_redis_7
    start_redis a --enable-debug-command yes
    seed <<<"debug populate 20000 d/$(printf %0100d 0)"$'\nset d own'
    ASAN_OPTIONS=${ASAN_OPTIONS:-}:quarantine_size_mb=0 mount_with_log
    cd "$M"
    mkdir d/local{1..300}
    python_here <<END
resident_mb = lambda: int(open('/proc/$MOUNT_PID/statm').read().split()[1]) * os.sysconf('SC_PAGESIZE') >> 20
before = resident_mb()
listings = [os.scandir('d') for _ in range(6)]
assert all(len({next(listing).name for _ in range(20301)}) == 20301 for listing in listings)
assert resident_mb() - before < 8 and all(next(listing, None) is None for listing in listings)
END
    # shellcheck disable=SC2016
    perl -e 'opendir D, "d"; my @read = map { scalar readdir D } 1 .. 900; my $at = telldir D; my @rest = readdir D;
        unlink "d/$read[-1]" or die; seekdir D, $at; my @again = readdir D; "@again" eq "@rest" or die'
}

@test "extended attributes show the expiry, type and key, and df the memory" {
    is_long
    start_redis a --maxmemory 64mb
    seed <<<$'set p:a:b v\nhset p:h f v'
    mount_redis sep=:,prefix=p:
    python_here <<'END'
ttl = 'user.kv.ttl'
assert os.getxattr('a/b', 'user.kv.key') == b'p:a:b' and os.getxattr('h', 'user.kv.type') == b'hash'
assert error_of(os.getxattr, 'a/b', ttl) == error_of(os.getxattr, 'a', 'user.kv.key') == 'ENODATA'
os.setxattr('a/b', ttl, b'1000')
assert 500 < int(os.getxattr('a/b', ttl)) <= 1000 and int(redis('ttl', 'p:a:b')) > 500
os.removexattr('a/b', ttl)
assert redis('ttl', 'p:a:b') == '-1' and os.listxattr('a/b') == []
assert error_of(os.setxattr, 'a/b', ttl, b'soon') == 'EINVAL' and error_of(os.setxattr, 'h/f', ttl, b'1') == 'EPERM'
with open('new', 'w') as file:
    os.setxattr(file.fileno(), ttl, b'1000')
    file.write('v')
assert redis('get', 'p:new') == 'v' and int(redis('ttl', 'p:new')) > 500
usage = os.statvfs('.')
assert usage.f_blocks * usage.f_frsize == 64 << 20 and 0 < usage.f_bavail < usage.f_blocks
END
}

@test "the options uid, gid, umask and ro limit access" {
    is_long
    needs_root "to switch users"
    mount_redis uid=1001,gid=2001,umask=027
    seed <<<'set f v'
    is '1001 2001 750' stat -c '%u %g %a' f
    setpriv --reuid 1001 --regid 1 --clear-groups sh -c 'echo w >f && echo w >g && rm g'
    is w setpriv --reuid 1002 --regid 1 --groups 2001 cat f
    local command
    for command in 'tee f' 'rm -f f' 'mkdir d' 'mv f g' 'touch g' 'truncate -s 0 f'; do
        # shellcheck disable=SC2086
        exits 1 'Permission denied' setpriv --reuid 1002 --regid 2001 --clear-groups $command
    done
    exits 1 'Permission denied' setpriv --reuid 1002 --regid 1 --clear-groups cat f
    exits 2 'Permission denied' setpriv --reuid 1002 --regid 1 --clear-groups ls
    cd / && umount_kvfs "$M"
    mount_redis ro
    exits 1 'Read-only' rm f
}

# Two connections send in parallel, so this counts commands: a PING for `a`, a PING beside STRLEN for the file, and GET.
# A walk that is delayed checks again, so the test repeats until one is not.
cat_takes_three_round_trips() {
    is OK redis_at a config resetstat
    is v cat a/b/c/d/f
    [ "$(calls_of ping) $(calls_of strlen) $(calls_of get)" = '2 1 1' ]
}

@test "cat of a deep key takes three round trips" {
    is_long
    start_redis a
    seed <<<'set a/b/c/d/f v'
    mount_redis
    wait_until cat_takes_three_round_trips
}

@test "a failed store fails the close, and its value is saved in a file" {
    is_long
    mount_with_log
    cd "$M"
    python_here <<'END'
full, changed = (os.open(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC) for name in ('full', 'changed'))
os.write(full, b'1'), os.write(changed, b'2')
redis('rpush', 'changed', 'kept')
assert error_of(os.close, changed) == 'ESTALE' and redis('lpop', 'changed') == 'kept'
redis('hset', 'h', 'f', 'v'), redis('config', 'set', 'maxmemory', '1')
assert error_of(os.close, full) == error_of(open, 'other', 'w') == error_of(open, 'h/f', 'w') == 'ENOSPC'
assert os.listdir() == ['h']
END
    exits 0 "cannot store key 'full' \(1 bytes\)" cat "$T/mount.log"
    exits 0 "cannot store key 'changed' .*type.*kvfs-unwritten-" cat "$T/mount.log"
    is $'1\n2' sort "$T"/kvfs-unwritten-*
}

@test "a value that is unstored at the unmount is saved in a file" {
    is_long
    mount_with_log timeo=1
    local status=0
    # The process that opens the file never closes it after the write, so the store follows the last close.
    python_here <<END
import signal
fd = os.open('$M/f', os.O_WRONLY | os.O_CREAT)
os.kill(${REDIS_PID[a]}, signal.SIGSTOP)
gate, opener = os.pipe()
child = subprocess.Popen(['sh', '-c', 'read -r _; echo precious'], stdin=gate, stdout=fd)
os.close(fd), os.close(opener), child.wait()
END
    is precious cat "$M/f"
    fusermount3 -u "$M"
    wait "$MOUNT_PID" || status=$?
    [ $status = 1 ]
    exits 0 "cannot store key 'f' .*unmounted" cat "$T/mount.log"
    is precious cat "$T"/kvfs-unwritten-*
}

@test "a forced unmount does not store a file that is still being written" {
    is_long
    needs_root "to force an unmount"
    mount_with_log
    seed <<<'mset empty old half old'
    exec 5>"$M/empty" 6>"$M/half"
    /bin/echo part >&6
    umount -f "$M" || true # it aborts the connection, and then finds the mount busy
    wait "$MOUNT_PID" || true
    exec 5>&- 6>&- || true
    is $'old\nold' redis_at a mget empty half
    is part cat "$T"/kvfs-unwritten-*
}

@test "the same command replaces a dead mount" {
    is_long
    mount_redis
    seed <<<'set key value'
    kill_mount "$M"
    cd /
    mount_redis
    is value cat key
    [ "$(mounts_below "$T")" = "$M" ]
}

@test "a mount waits for a server that is down at the start" {
    is_long
    start_redis a
    kill_redis a
    mount_redis soft,timeo=1
    exits 0 'warning: .*requests fail until it is reachable' cat "$T/kvfs.log"
    exits 2 'timed out' ls
    start_redis a
    seed <<<'set f v'
    wait_until grep -qs v f
}
