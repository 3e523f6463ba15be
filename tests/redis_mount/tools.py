#!/usr/bin/python3
"""Runs each way to save, copy, restore and clean up on each type of key, with and without an expiry, on a server with
room and on a full one. A case must have its intended result, or fail with the key unchanged.

    tools.py MOUNT SCRATCH SOCKET... [--sidecar] [--types TYPE...]
"""
import argparse
import concurrent.futures
import os
import pathlib
import subprocess
import sys
import time

import redis

TTL_S = 5000
NEW = b'new\n'
VIM = 'vim -u NONE -N -i NONE -es --cmd "set directory=.,$OUT backupdir=.,$OUT"'
PYTHON = '/usr/bin/python3 -S -c'

# Each command runs in the directory of the file k. $S/k has the new value, and $OUT is an empty directory.
# $N is unique to the case.
SAVES = [
    'cat $S/k >k', 'tee k <$S/k', 'dd if=$S/k of=k', 'mv k k.bak && { cat $S/k >k || { mv k.bak k; false; }; }',
    'cp $S/k k', 'cp -a $S/k k', 'cp -f $S/k k', 'cp -b $S/k k', 'cp --remove-destination $S/k k',
    'cp $S/k $OUT && mv $OUT/k k', 'cp $S/k $OUT && mv -b $OUT/k k', 'cp $S/k tmp && mv -f tmp k',
    'cp $S/k tmp && mv -b tmp k', 'install $S/k k', 'install -b $S/k k', 'install -C -m 644 $S/k k',
    'tar xf $S/k.tar', 'tar xf $S/k.tar --unlink-first', 'tar xf $S/k.tar --overwrite', 'tar xf $S/k.tar --backup',
    'rsync -I $S/k k', 'rsync -aI --inplace $S/k k', 'rsync -Ib $S/k k',
    'rsync -Ib --backup-dir=../old/$N $S/k k', 'git --git-dir=$S/git --work-tree=. checkout-index -f k',
    'sed -i "s/.*/new/;q" k', 'sed -i.bak "s/.*/new/;q" k',
    'perl -Mwarnings=FATAL,all -i.bak -ne "print qq(new\\n); last" k',
    f'{VIM} -c "%d | call setline(1, \'new\')" -c "w!" -c q k',
    f'{VIM} -c "set backupcopy=no backupskip= | %d | call setline(1, \'new\')" -c "w!" -c q k',
    f'{PYTHON} "import fileinput as f\nwith f.input(\'k\', inplace=True) as i: i.readline(); print(\'new\')"',
    'busybox cp $S/k k', 'busybox cp -a $S/k k', 'busybox cp -f $S/k k',
    'cp $S/k $OUT && busybox mv -f $OUT/k k', 'busybox tar xf $S/k.tar', 'busybox sed -i.bak -n "1s/.*/new/p" k',
]
COPIES = [
    'cp -a k $OUT', 'rsync -a k $OUT', 'tar cf $OUT/t k && tar xf $OUT/t -C $OUT', 'busybox cp k $OUT',
    'busybox cat k >$OUT/k', 'busybox tar cf $OUT/t k && tar xf $OUT/t -C $OUT',
    f'{PYTHON} "import shutil; shutil.copy(\'k\', \'$OUT\')"',
]
CLEANUPS = ['find . -empty -delete', 'find . -type f -size -1 -delete', 'busybox find . -type f -size 0 -exec rm {} +']
REMOVALS = ['rm -f k', 'busybox rm -f k', 'find . -name k -delete', 'rsync -r --delete $OUT/ .']
MOVES_OUT = ['mv k $OUT']

ITEMS = [b'%d' % number for number in range(600)]  # more than the lookup reads, and the later ones are longer
LINES = b''.join(item + b'\n' for item in ITEMS)
TYPES = {  # the command that creates the key, and the contents of its file
    'string': (['SET', b'old\n'], b'old\n'),
    'field': (['HSET', 'k', b'old\n', 'other', 'x'], b'old\n'),
    'only-field': (['HSET', 'k', b'old\n'], b'old\n'),
    'expiring-field': (['HSET', 'k', b'old\n', 'other', 'x'], b'old\n'),
    'list': (['RPUSH', *ITEMS], LINES),
    'set': (['SADD', 'old'], b'old\n'),
    'zset': (['ZADD', 5, 'old'], b'old\n'),
    'stream': (['XADD', '1-1', 'f', 'v'], b'1-1\tf\tv\n'),
    'empty-stream': (['XADD', 'MAXLEN', 0, '1-1', 'f', 'v'], b''),
    'module': (['VADD', 'VALUES', 2, 1, 2, 'old'], None),
}


class Servers:
    def __init__(self, sockets):
        self.nodes = [redis.Redis(unix_socket_path=path) for path in sockets]
        for node in self.nodes:
            node.response_callbacks.clear()

    def __call__(self, *command):
        for node in self.nodes:
            try:
                return node.execute_command(*command)
            except redis.ResponseError as error:
                if type(error).__name__ != 'MovedError' and not str(error).startswith('MOVED'):
                    raise
        raise RuntimeError(f'no server has {command[1]}')

    def has(self, command):
        return self('COMMAND', 'INFO', command) != [None]

    def set_full(self, is_full):
        for node in self.nodes:
            node.execute_command('CONFIG', 'SET', 'maxmemory', int(is_full))


class Case:
    def __init__(self, number, command, kind, expires, is_full):
        self.directory, self.command, self.kind, self.expires = f'case{number}', command, kind, expires
        self.is_full, self.is_field = is_full, kind.endswith('field')
        self.is_string = self.is_field or kind == 'string'
        self.key = self.directory if self.is_field else f'{self.directory}/k'

    def state(self):
        """The type and value, and whether the key and the field expire."""
        kind = server('TYPE', self.key)
        if self.is_field:
            value = server('HGET', self.key, 'k') if kind == b'hash' else None
        else:
            value = server('GET' if kind == b'string' else 'DUMP', self.key)
        ttls = [server('TTL', self.key)]
        if self.kind == 'expiring-field' and value:
            ttls += server('HTTL', self.key, 'FIELDS', 1, 'k')
        return kind, value, [TTL_S / 2 < ttl <= TTL_S + 1 if ttl >= 0 else None for ttl in ttls]

    def create(self):
        name, *values = TYPES[self.kind][0]
        server(name, self.key, *values)
        if self.kind == 'expiring-field':
            server('HEXPIRE', self.key, TTL_S, 'FIELDS', 1, 'k')
        if self.expires:
            server('EXPIRE', self.key, TTL_S)
        self.before = self.state()

    def must_succeed(self):
        if self.command in SAVES:
            return self.is_string and not self.is_full
        if self.command in REMOVALS + MOVES_OUT and options.sidecar:
            return self.is_string and not self.is_full
        if self.command.startswith('busybox tar c') and options.sidecar:
            return self.is_string
        return self.kind != 'module' or self.command not in COPIES + MOVES_OUT

    def has_intended_result(self, after, copy):
        if self.command in SAVES:
            return self.is_string and after == (self.before[0], NEW, self.before[2])
        is_copied = copy.exists() and copy.read_bytes() == TYPES[self.kind][1]
        if self.command in COPIES + MOVES_OUT and not is_copied:
            return False
        return after[1] is None if self.command in REMOVALS + MOVES_OUT else after == self.before

    def leftovers(self):
        """The temporary files of a failed program. The table's own commands leave tmp."""
        return set(os.listdir(options.mount / self.directory)) - {'k', 'other', 'tmp'}

    def awaits_store(self):
        """In a sidecar, the store may follow the last close. A new hash gets its expiry with a second command."""
        _, value, ttls = self.state()
        return value != NEW or (self.is_field and ttls != self.before[2])

    def run(self):
        """Returns a description of the failure, or None."""
        out = options.scratch / self.directory
        out.mkdir()
        result = subprocess.run(['sh', '-c', self.command], cwd=options.mount / self.directory, timeout=60,
                                env={**os.environ, 'S': str(options.scratch), 'OUT': str(out), 'N': self.directory},
                                stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        deadline = time.monotonic() + 10
        while options.sidecar and self.command in SAVES and not result.returncode and self.awaits_store():
            if time.monotonic() > deadline:
                break
            time.sleep(0.01)
        after = self.state()
        if result.returncode == 0 and self.has_intended_result(after, out / 'k'):
            return None
        if result.returncode != 0 and after == self.before and not self.must_succeed() and not self.leftovers():
            return None
        return (f'{self.command}: {self.kind}, expires={self.expires}, full={self.is_full}: '
                f'status {result.returncode}, {self.before!s:.80} became {after!s:.80}; '
                f'{self.leftovers() if result.returncode else None}; {result.stdout[-200:]}')


def applies(command, kind):
    """A move to another directory takes a field out of its hash, and hides a replacement if kvfs sees no process.
    fileinput gives up on a module's key after it has renamed it."""
    if 'fileinput' in command:
        return kind != 'module'
    return '--backup-dir' not in command or not (kind.endswith('field') or options.sidecar)


def main():
    (options.scratch / 'k').write_bytes(NEW)
    subprocess.run(['tar', 'cf', 'k.tar', 'k'], cwd=options.scratch, check=True)
    subprocess.run('git init -q --bare git && git --git-dir=git --work-tree=. add k', cwd=options.scratch, shell=True,
                   check=True)
    missing = {kind for kind, command in [('module', 'VADD'), ('expiring-field', 'HEXPIRE')] if not server.has(command)}
    cases, failures = [], []
    for is_full in False, True:
        for command in SAVES + COPIES + CLEANUPS + REMOVALS + MOVES_OUT:
            for kind in (kind for kind in options.types if kind not in missing and applies(command, kind)):
                cases += [Case(len(cases) + expires, command, kind, expires, is_full) for expires in (False, True)]
    for case in cases:
        case.create()
    for is_full in True, False:
        server.set_full(is_full)
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            failures += filter(None, pool.map(Case.run, [case for case in cases if case.is_full == is_full]))
    print(*failures, f'{len(failures)} of {len(cases)} cases failed', sep='\n')
    return bool(failures)


parser = argparse.ArgumentParser()
parser.add_argument('mount', type=pathlib.Path)
parser.add_argument('scratch', type=pathlib.Path)
parser.add_argument('sockets', nargs='+')
parser.add_argument('--sidecar', action='store_true')
parser.add_argument('--types', nargs='+', default=list(TYPES))
options = parser.parse_args()
server = Servers(options.sockets)
sys.exit(main())
