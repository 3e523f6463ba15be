"""Sends the same random commands to kvfs and to a real Redis or Valkey, and compares the replies byte by byte.

    differential.py [--seed N] [--rounds N] KVFS REFERENCE

Both addresses are HOST:PORT or the path of a Unix socket. Each round runs FLUSHALL on both servers.

A round has its own seed, a few related keys and two connections. It is a list of steps, and a step is a pipeline on one
connection. A failing round is reduced to the commands that matter. `is_equivalent` has all permitted differences.
"""

import argparse
import re
import socket
import sys
import time

from differential_commands import ABSOLUTE_TIME_S, DATABASES, Generator

TIMEOUT_S = 60
SCRIPT_LOCATION = re.compile(rb" script: (?:[0-9a-f]{40}, )?on @user_script:\d+\.$")  # Redis appends it to an error
# The errors of Lua itself depend on its version. For the others, kvfs names the command or the argument.
REWORDED_SCRIPT_ERROR = re.compile(rb"ERR (user_script:|Error compiling|Wrong number of args calling|Unknown .*command"
                                   rb"|This \w+ command is not allowed|Invalid (debug|log) level|Command arguments must"
                                   rb"|Please specify)")


class Reply:
    """`raw` is the whole encoding. `value` is a list of replies for an aggregate, and otherwise bytes or None."""

    def __init__(self, stream):
        self.raw = line = stream.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"the server closed the connection after {line!r}")
        self.type, self.value = line[:1], line[1:-2]
        if self.type == b"_" or line in (b"$-1\r\n", b"*-1\r\n"):
            self.value = None
        elif self.type in b"$=":
            self.raw += stream.read(int(self.value) + 2)
            self.value = self.raw[len(line) : -2]
        elif self.type in b"*~%":
            self.value = [Reply(stream) for _ in range(int(self.value) * (2 if self.type == b"%" else 1))]
            self.raw += b"".join(element.raw for element in self.value)


class Connection:
    def __init__(self, address):
        if address.startswith("/"):
            self.socket = socket.socket(socket.AF_UNIX)
            self.socket.connect(address)
        else:
            self.socket = socket.create_connection(address.rsplit(":", 1))
        self.socket.settimeout(TIMEOUT_S)
        self.stream = self.socket.makefile("rb")

    def send(self, commands, is_inline=False):
        self.socket.sendall(b"".join(encode(command, is_inline) for command in commands))

    def receive(self):
        return Reply(self.stream)

    def call(self, *command):
        self.send([command])
        return self.receive()

    def close(self):
        self.stream.close()
        self.socket.close()


def quote(argument):
    if argument.isalnum():
        return argument
    return b'"' + b"".join(b"%c" % c if 32 <= c < 127 and c not in b'"\\' else b"\\x%02x" % c for c in argument) + b'"'


def encode(command, is_inline):
    if is_inline and sum(map(len, command)) < 4096:
        return b" ".join(map(quote, command)) + b"\r\n"
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%s\r\n" % (len(argument), argument) for argument in command)


class Difference(Exception):
    def __init__(self, command, ours, theirs):
        super().__init__(f"{show(command)}\n    kvfs:      {ours!r:.400}\n    reference: {theirs!r:.400}")
        self.name = command[0].upper()


def abbreviate(argument):
    return quote(argument) if len(argument) <= 80 else b"%s...(%d bytes)" % (quote(argument[:20]), len(argument))


def show(command):
    return b" ".join(map(abbreviate, command)).decode()


def is_equivalent_in_script(ours, theirs):
    """Compares the replies of a script, or an element of each."""
    if ours.type != theirs.type or ours.value is None or theirs.value is None:
        return ours.raw == theirs.raw
    if ours.type == b"*":
        return len(ours.value) == len(theirs.value) and all(map(is_equivalent_in_script, ours.value, theirs.value))
    if REWORDED_SCRIPT_ERROR.match(theirs.value):
        return ours.value.startswith(b"ERR ")
    if theirs.value == b"NOSCRIPT No matching script.":  # Valkey's wording
        return ours.value.startswith(theirs.value)
    if ours.value.startswith(b"ERR ") and len(ours.value) >= 1000:  # truncated, as outside a script
        return theirs.value.startswith(ours.value[:1000])
    return ours.value == SCRIPT_LOCATION.sub(b"", theirs.value)


def is_equivalent(command, ours, theirs, elapsed_s):
    name = command[0].upper()
    if ours.raw == theirs.raw:
        return True
    if name == b"LCS" and ours.raw.startswith(b"-ERR the values are too long for LCS"):  # a documented limit
        return True
    if ours.type == b"-" and len(ours.value) >= 1000:  # kvfs truncates an error that echoes a long argument
        return theirs.raw.startswith(ours.raw[:1000])
    if name.startswith(b"EVAL") or name == b"SCRIPT":
        return is_equivalent_in_script(ours, theirs)
    if ours.type != theirs.type or ours.value is None or theirs.value is None or ours.type == b"-":
        return False
    if name == b"KEYS":  # in any order
        return sorted(key.raw for key in ours.value) == sorted(key.raw for key in theirs.value)
    if name in (b"RANDOMKEY", b"SCAN", b"MEMORY", b"TIME"):  # check_keyspace examines the first two
        return True
    if name == b"HELLO":  # has the server's name, its version and a connection id
        return [field.raw for field in ours.value[::2]] == [field.raw for field in theirs.value[::2]]
    if name in (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME"):  # each server executes a command at its own time
        unit = 1000 if name.startswith(b"P") else 1
        low, high = sorted((int(ours.value), int(theirs.value)))
        is_exact = name.endswith(b"TIME") and high >= ABSOLUTE_TIME_S * unit
        return not is_exact and low >= 0 and high - low <= (elapsed_s + 1) * unit
    return False


class Pair:
    """A connection to each server, which both get the same commands."""

    def __init__(self, addresses, start):
        """`start` is a monotonic time before the first relative expiry was set."""
        self.ours, self.theirs = map(Connection, addresses)
        self.queued = []
        self.start = start

    def run(self, commands, is_inline=False):
        """Returns the last reply of the reference."""
        self.ours.send(commands, is_inline)
        self.theirs.send(commands, is_inline)
        for command in commands:
            theirs = self.theirs.receive()
            try:
                ours = self.ours.receive()
            except OSError as error:
                raise Difference(command, error, theirs.raw) from None
            self.compare(command, ours, theirs)
        return theirs

    def compare(self, command, ours, theirs):
        name = command[0].upper()
        if name == b"EXEC" and isinstance(theirs.value, list) and ours.raw.startswith(b"*%d\r\n" % len(theirs.value)):
            for results in zip(self.queued, ours.value, theirs.value):
                self.compare(*results)
        elif not is_equivalent(command, ours, theirs, time.monotonic() - self.start):
            raise Difference(command, ours.raw, theirs.raw)
        if theirs.raw == b"+QUEUED\r\n":
            self.queued.append(command)
        elif name == b"MULTI" and theirs.type == b"+":
            self.queued = []

    def close(self):
        self.ours.close()
        self.theirs.close()


def scan(connection, *options):
    keys, cursor = set(), b"0"
    while True:
        reply = connection.call(b"SCAN", cursor, *options)
        if reply.type != b"*":
            raise Difference([b"SCAN", cursor, *options], reply.raw, "a cursor and keys")
        cursor = reply.value[0].value
        keys.update(key.value for key in reply.value[1].value)
        if cursor == b"0":
            return keys


def check_keyspace(pair, patterns):
    """Compares all keys with their values and expiry, and the results of complete scans."""
    for database in DATABASES:
        keys = [key.value for key in pair.run([[b"SELECT", database], [b"DBSIZE"], [b"KEYS", b"*"]]).value]
        if keys:
            pair.run([[name, key] for key in sorted(keys) for name in (b"GET", b"PEXPIRETIME")])
        for options in [(b"COUNT", b"1"), (b"TYPE", b"hash")] + [(b"MATCH", pattern) for pattern in patterns]:
            ours, theirs = scan(pair.ours, *options), scan(pair.theirs, *options)
            if ours != theirs:
                raise Difference([b"SCAN", *options], sorted(ours - theirs), sorted(theirs - ours))
        key = pair.ours.call(b"RANDOMKEY").value
        if key not in (keys or [None]):
            raise Difference([b"RANDOMKEY"], key, keys)


def run_round(addresses, steps, patterns):
    """Returns the first difference, or None."""
    pairs = [Pair(addresses, time.monotonic()) for _ in range(3)]
    try:
        pairs[2].run([[b"FLUSHALL"]])
        for connection, is_inline, commands in steps:
            pairs[connection].run(commands, is_inline)
        check_keyspace(pairs[2], patterns)
        return None
    except Difference as difference:
        return difference
    finally:
        for pair in pairs:
            pair.close()


def reduce_round(addresses, steps, patterns, difference):
    """Removes commands as long as the same command still differs. Keeps the pipelines if the difference needs them."""

    def retry(candidate):
        found = run_round(addresses, candidate, patterns)
        return found if found and found.name == difference.name else None

    single = [(connection, is_inline, [command]) for connection, is_inline, commands in steps for command in commands]
    if retry(single):
        steps = single
    size = len(steps)
    while size := size // 2:
        for start in reversed(range(0, len(steps), size)):
            candidate = steps[:start] + steps[start + size :]
            if found := retry(candidate):
                steps, difference = candidate, found
    return steps, difference


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="of the first round")
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--failures", type=int, default=1, help="stop after this many failed rounds")
    parser.add_argument("--without", default="", metavar="COMMAND,...", help="commands to leave out")
    parser.add_argument("--keys-only", action="store_true", help="only compare the keys that the servers have now")
    parser.add_argument("addresses", nargs=2, metavar="ADDRESS")
    args = parser.parse_args()
    if args.keys_only:
        check_keyspace(Pair(args.addresses, start=0), [])
        return 0
    server_info = Connection(args.addresses[1]).call(b"INFO", b"server").raw
    total = failures = 0
    for seed in range(args.seed, args.seed + args.rounds):
        generator = Generator(seed, server_info, args.without.split(","))
        steps, patterns = generator.steps(), [generator.pattern() for _ in range(2)]
        total += sum(len(commands) for _, _, commands in steps)
        if difference := run_round(args.addresses, steps, patterns):
            print(f"KV_TEST_SEED={seed} fails:", flush=True)
            try:
                steps, difference = reduce_round(args.addresses, steps, patterns, difference)
            except OSError as error:
                sys.exit(f"  {difference}\ncannot reduce the round: {error}")
            for connection, is_inline, commands in steps:
                print(f"  {connection}{' inline' * is_inline}> {'; '.join(map(show, commands))}")
            print(f"  differs: {difference}", flush=True)
            failures += 1
            if failures == args.failures:
                break
    print(f"seeds {args.seed} to {seed}: {total} commands, {failures} rounds failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
