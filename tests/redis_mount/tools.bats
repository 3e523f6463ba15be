#!/usr/bin/env bats
# Programs that save, copy and clean up files change no more of a Redis than the user means to. tools.py has the table.

load ../lib/common
load ../lib/expect
load ../lib/redis_servers
load mount

setup() {
    is_long
    setup_kvfs
    local program
    for program in busybox git rsync vim; do
        command -v $program >/dev/null || skip "there is no $program: run scripts/install long"
    done
}

run_table() {
    mkdir "$T/scratch"
    "$BATS_TEST_DIRNAME/tools.py" "$M" "$T/scratch" "$@"
}

expires() { (($(redis_at a ttl "$1") > 0)); }

@test "each tool has its intended result, or fails with the key unchanged" {
    mount_redis
    run_table "$T/a.sock"
}

@test "the tools do no damage in a cluster" {
    REDIS_REPLICAS=no start_redis_cluster
    mount_redis
    run_table "$T"/{a,b,c}.sock --types string zset
}

@test "the tools do no damage if kvfs cannot see them" {
    mount_as_sidecar
    run_table "$T/a.sock" --sidecar --types string only-field list
    is 1 redis_at a rpush list x
    exits 1 'not permitted' rm list
    grep -q 'set user.kv.ttl to 0' "$T/mount.log"
    setfattr -n user.kv.ttl -v 0 list
    is 0 redis_at a exists list
}

@test "a failed save leaves the key and no temporary file" {
    needs_redis_7
    start_redis a
    seed <<<$'rpush list a\nhset hash f v\nset string a\nset new x'
    mount_redis
    exits 1 'not permitted' mv -bT new hash
    is v redis_at a hget hash f
    mkdir -p "$T/source/list"
    exits 23 'not permitted' rsync -r --delay-updates "$T/source/" .
    exits 1 '' busybox ln -sf new string
    is OK redis_at a acl setuser default resetkeys '%R~*' '~sed*'
    exits 4 'Permission denied' sed -i s/a/b/ string
    is $'hash\nlist\nnew\nstring' ls -A
}

@test "a backup is renamed back only while it is the last state of the key" {
    mount_redis
    python_here <<'END'
redis('rpush', 'queue', 'x')
os.rename('queue', 'work'), os.unlink('work'), redis('set', 'work', 'other')
assert error_of(open, 'queue', 'w') == 'EPERM' and redis('get', 'work') == 'other'
redis('rpush', 'jobs', 'x')
os.rename('jobs', 'taken'), redis('set', 'taken', 'other')
assert error_of(open, 'jobs', 'w') == 'EPERM' and redis('get', 'taken') == 'other'
assert error_of(os.unlink, 'taken') == 'EPERM'
redis('rpush', 'twice', 'x')
os.rename('twice', 'moved')
assert error_of(open, 'twice', 'w') == 'EPERM' and redis('lpop', 'twice') == 'x'
redis('rpush', 'moved', 'other')
assert error_of(open, 'twice', 'w') == 'EPERM' and redis('llen', 'moved') == '1'
os.unlink('moved')
redis('set', 'k', 'old')
os.rename('k', 'k.bak'), open('k', 'x').close(), redis('del', 'k'), redis('config', 'set', 'maxmemory', '1')
assert error_of(open, 'k', 'w') == 'ENOSPC' and redis('exists', 'k') == '0'
END
}

@test "a key on a full node does not move to a backup on another" {
    REDIS_REPLICAS=no start_redis_cluster
    mount_redis
    is OK redis_at a set b old
    fails redis_replies a '^0$' exists b.old # is on another node
    is OK redis_at a config set maxmemory 1
    exits 1 'No space left' mv b b.old
    is old redis_at a get b
}

@test "a key that expires while it is edited does not become permanent" {
    mount_redis
    python_here <<'END'
def expire_now(key):
    redis('pexpire', key, '1')
    while redis('exists', key) == '1':
        pass
def check(key):
    assert redis('exists', key) == '1' and 500 < int(redis('ttl', key)) <= 1000, (key, redis('ttl', key))

for key, flags in ('truncated', os.O_TRUNC), ('appended', os.O_APPEND), ('overwritten', 0):
    redis('set', key, 'old', 'ex', '1000'), redis('hset', 'h' + key, 'f', 'old'), redis('expire', 'h' + key, '1000')
    for name, path in (key, key), ('h' + key, f'h{key}/f'):
        fd = os.open(path, os.O_WRONLY | flags)
        expire_now(name)
        os.write(fd, b'new'), os.close(fd)
        check(name)

for key, temporary in ('edited', 'edited'), ('replaced', 'temporary'):
    redis('set', key, 'old', 'ex', '1000')
    open(key).close()
    expire_now(key)
    with open(temporary, 'w') as file:
        file.write('new')
    os.rename(temporary, key)
    check(key)
END
}

@test "a save keeps the expiry of a key that another client creates at the same moment" {
    mount_redis
    python_here <<'END'
def await_blocked(count):
    while f'blocked_clients:{count}' not in redis('info', 'clients'):
        pass
cases = [('string', '', 'set string other', True, -1), ('later', '', 'set later other ex 90000', True, 90000),
         ('hash', '/field', 'hset hash other x', True, -1), ('list', '', 'rpush list x', False, -1),
         ('typed', '/field', 'set typed other ex 90000', False, 90000)]
for key, field, command, succeeds, ttl in cases:
    redis(*(['hset', key, 'field'] if field else ['set', key]), 'old'), redis('expire', key, '1000')
    fd = os.open(key + field, os.O_WRONLY | os.O_TRUNC)
    os.write(fd, b'new')
    redis('del', key), redis('client', 'pause', '60000', 'write')
    other = subprocess.Popen(['redis_at', 'a', *command.split()])
    await_blocked(1)
    sync = subprocess.Popen([sys.executable, '-c', f'import os; os.fsync({fd})'], pass_fds=[fd])
    await_blocked(2)
    redis('client', 'unpause')
    assert other.wait() == 0 and (sync.wait() == 0) == succeeds, key
    assert not succeeds or redis(*(['hget', key, 'field'] if field else ['get', key])) == 'new', key
    assert max(ttl - 1000, -1) <= int(redis('ttl', key)) <= ttl, key
END
}

@test "a key gets no expiry that the user or the application has removed" {
    mount_redis
    python_here <<'END'
def write(path):
    with open(path, 'w') as file:
        file.write('new')
for flags in os.O_TRUNC, os.O_APPEND:
    redis('set', 'persisted', 'old', 'ex', '1000')
    fd = os.open('persisted', os.O_WRONLY | flags)
    redis('persist', 'persisted')
    os.write(fd, b'new'), os.close(fd)
    assert redis('ttl', 'persisted') == '-1'

redis('set', 'removed', 'old', 'ex', '1000')
open('removed').close()
subprocess.run(['rm', 'removed'], check=True)
write('removed')
assert redis('ttl', 'removed') == '-1'

redis('set', 'cleared', 'old', 'ex', '1000')
open('cleared').close(), os.removexattr('cleared', 'user.kv.ttl'), redis('del', 'cleared')
write('cleared')
assert redis('ttl', 'cleared') == '-1'

redis('set', 'a', 'old', 'ex', '1000')
subprocess.run(['mv', 'a', 'cache'], check=True)
write('a')
assert redis('ttl', 'a') == '-1'

import threading
write('tmp'), os.setxattr('tmp', 'user.kv.ttl', b'1000')
renamer = threading.Thread(target=os.rename, args=['tmp', 'first'])
renamer.start(), renamer.join()
write('tmp'), os.rename('tmp', 'second')
assert int(redis('ttl', 'first')) > 0 and redis('ttl', 'second') == '-1'
END
}

@test "a write does not miss a hash that is also a directory of keys" {
    mount_with_log sep=:
    cd "$M"
    seed <<<$'hset user:1 name ann\nset user:1:lock 1 ex 1000\nset other x'
    local command
    for command in 'echo bob >name' 'echo bob >>name' 'echo x >email' 'cp lock name' 'mv ../../other name' \
        'rsync lock name'; do
        fails sh -c "cd user/1 && $command" 2>"$T/error"
        grep -q 'not permitted' "$T/error"
    done
    grep -q 'use @value/name' "$T/mount.log"
    is $'@value\nlock' env LC_ALL=C ls -A user/1
    printf bob >user/1/@value/name
    is bob redis_at a hget user:1 name
    sed -i.bak s/1/2/ user/1/lock
    install user/1/lock.bak user/1/lock
    is 1 redis_at a get user:1:lock
    expires user:1:lock
}

@test "cleanup tools keep keys that cannot be read, or whose use the mount cannot see" {
    start_redis a
    seed <<<$'set secret x\nset open x\nacl setuser default resetkeys ~open -client|tracking'
    mount_redis
    touch "$T/before"
    wait_until sh -c "touch '$T/after' && test '$T/after' -nt '$T/before'"
    is ./open find . -name open -newer "$T/before" -anewer "$T/before"
    is '' find . -type f -empty
    vim -u NONE -N -i NONE -es -n -c 'set nowritebackup | s/x/vim/ | wq' open </dev/null
    is vim redis_at a get open
}

# produce_while_renaming SOURCE PYTHON: runs the statement 2000 times while SOURCE is renamed to SOURCE.1, SOURCE.2...
produce_while_renaming() {
    timeout 60 /usr/bin/python3 - "$T/$VIA.sock" "$1" "$2" <<'END'
import itertools, os, redis, sys, threading
client, source = redis.Redis(unix_socket_path=sys.argv[1]), sys.argv[2]
producer = threading.Thread(target=lambda: [exec(sys.argv[3]) for _ in range(2000)])
producer.start()
for number in itertools.takewhile(lambda _: producer.is_alive(), itertools.count()):
    try:
        os.rename(source, f'{source}.{number}')
    except FileNotFoundError:
        pass
END
}

@test "a rename loses no concurrent write, between slots or within a hash" {
    REDIS_REPLICAS=no start_redis_cluster
    mount_redis
    VIA=c # has the slots of both keys
    produce_while_renaming queue 'client.rpush("queue", "x")'
    is 2000 sh -c 'cat queue* | wc -l'
    fails compgen -G '*.kvfs-*'
    is 1 redis_at c hset a kept 0
    produce_while_renaming a/count 'client.hincrby("a", "count")'
    python_here <<<"assert sum(int(open(entry).read()) for entry in os.scandir('a')) == 2000"
}

@test "a field of a migrating slot is found, even if the server has no HPTTL" {
    REDIS_REPLICAS=no start_redis_cluster
    local slot
    slot=$(redis_at a cluster keyslot b)
    is 1 redis_at a hset b field value
    mount_redis soft,timeo=10
    begin_slot_migration "$slot" a c
    migrate_slot_keys "$slot" a c
    is value cat b/field
}

@test "a rename between slots that fails or is interrupted leaves the value under one of its names" {
    REDIS_REPLICAS=no start_redis_cluster
    mount_redis soft,timeo=1
    is 1 redis_at c rpush queue x
    is OK redis_at a acl setuser default -restore
    exits 1 'Permission denied' mv queue b # the slot of b is on a
    fails redis_replies c renamenx info commandstats
    is OK redis_at a acl setuser default +restore
    is OK redis_at c acl setuser default -dump
    exits 1 'Permission denied' mv queue b
    is queue ls
    is OK redis_at c acl setuser default +dump
    is OK redis_at c client pause 60000 write
    python_here <<<"assert error_of(os.rename, 'queue', 'b') == 'EIO'"
    is OK redis_at c client unpause
    wait_until redis_replies c '^0$' dbsize
    is x redis_at a lrange b 0 -1
}
