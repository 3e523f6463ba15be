"""Generates the Lua scripts of differential.py, from the commands of differential_commands.py.

A script is a few statements, and returns the list of their results. differential_lua.py compares the language itself.
"""

import hashlib

STATEMENTS_MAX = 4
EXPIRY_QUERIES = (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME")
# Where the keys are among a command's arguments, unless it has only one. A script must declare all its keys.
KEY_POSITIONS = {
    **dict.fromkeys([b"MGET", b"DEL", b"UNLINK", b"EXISTS", b"TOUCH"], slice(1, None)),
    **dict.fromkeys([b"MSET", b"MSETNX"], slice(1, None, 2)),
    **dict.fromkeys([b"RENAME", b"RENAMENX"], slice(1, 3)),
}

# `sign` hides the times that depend on when a server executes a command.
PRELUDE = """local r = {}
local function sign(v) return type(v) == 'number' and math.min(v, 0) or v end
"""
CALLS = ["redis.call(%s)"] * 4 + ["redis.pcall(%s)"] * 3 + ["redis.call(unpack({%s}))", "select(2, pcall(redis.call, %s))"]
# What a script does with a reply.
USES = ["%s"] * 6 + ["type(%s)", "{%s, 1}", "not %s", "%s == ARGV[1]", "({%s})[1] or 'none'"]
# Spellings of an integer argument.
INTEGER_FORMS = ["%d", "%d.0", "%d * 2 / 2", "tonumber('%d')", "tostring(%d / 1)", "math.floor(%d + 0.5)", "'%d' + 0"]
NUMBERS = ["10/2", "7/2", "-11/4", "1e15 * 10", "2^53", "-2^31", "7 % 3", "-7 % 3", "0x10"]
# As arguments, these have 17 digits in Redis 7.0. kvfs writes the shortest form, as later versions do.
INEXACT_NUMBERS = ["0.1", "1/3", "-2.9", "2^-10", "1e-7", "1e100"]
VALUES = NUMBERS + INEXACT_NUMBERS + [
    "true", "false", "nil", "''", "'a\\0b\\r\\n'", "{}", "{1, {2, {'x'}}, false, nil, 3}", "{name = 1}", "KEYS", "#ARGV",
    "{ok = 'fine'}", "{ok = 1}", "{err = 'MINE bad'}", "{err = 'bad'}", "{err = 'a\\r\\nb c'}", "{ok = 'a', err = 'B c'}",
    "redis.status_reply('a\\r\\nb')", "redis.error_reply('bad')", "redis.error_reply('-MY bad')",
    "redis.error_reply('two words')", "redis.sha1hex('')", "redis.sha1hex(ARGV[1] or 12)", "#redis.call('time')",
    "redis.sha1hex(10/2)", "tostring(10/2)", "tostring(1/3)", "tostring(2^53)", "tostring(nil)", "tonumber('0x10')",
    "tonumber('1e2')", "tonumber('x')", "table.getn(KEYS)", "math.pow(2, 3)", "math.floor(2.5) .. ''", "math.ceil(7/2)",
    "math.max(1, 5/2)", "('abc'):upper()", "string.format('%d %5.2f', 4/2, 1)",
    "string.format('%d%% %s %5s %x', -7/2, 10/2, 1/4, 33/2)",
    "table.concat({1, 'b'}, ',')", "{string.find('a:12', '(%d+)')}", "redis.replicate_commands()",
    "redis.log(redis.LOG_DEBUG, 'hello', 1)", "redis.pcall('get', {})", "redis.pcall('get', true)", "redis.pcall()",
]
FAILURES = [
    "error('late')", "error('late', 0)", "error({err = 'MINE late'})", "error(redis.error_reply('MY bad'))",
    "assert(false, 'no')", "x = 1", "r = x", "os.time()", "string.x = 1", "r = 1 + {}", "r = ('%'):format(1)",
    "redis.call('nope')", "redis.call('get')", "redis.call()", "redis.call('get', {})", "redis.call('multi')",
    "redis.call('eval', 'return 1', 0)", "redis.log(9, 'x')", "do return redis.error_reply('MY early') end",
]


def digest_of(source):
    return hashlib.sha1(source).hexdigest().encode()


def keys_of(command):
    return command[KEY_POSITIONS.get(command[0].upper(), slice(1, 2))]


def is_small_integer(argument):
    digits = argument.removeprefix(b"-")
    return digits.isdigit() and len(digits) < 14 and not digits.startswith(b"0")


def cache_commands(sources):
    """Returns commands that test the script cache, and leave `sources` in it.

    They run before the round, because kvfs looks up a digest when EVALSHA is queued, and Redis at EXEC.
    """
    source = b"return ARGV[1]"
    digest = digest_of(source)
    probes = [[b"EVALSHA", digest.upper(), b"0", b"1"], [b"EVALSHA_RO", digest, b"0"], [b"SCRIPT", b"EXISTS", digest, b"x"]]
    commands = [[b"SCRIPT", b"FLUSH", b"x"], [b"SCRIPT", b"LOAD", b"return ("], [b"EVAL", b"return (", b"0"]]
    commands += [[b"EVALSHA", b"x", b"0"], [b"COMMAND", b"GETKEYS", b"EVAL", source, b"1", b"key", b"argument"]]
    for command in [b"EVAL", source, b"0"], [b"SCRIPT", b"FLUSH"], [b"SCRIPT", b"LOAD", source]:
        commands += [command, *probes]
    return commands + [[b"SCRIPT", b"LOAD", source] for source in sources]


class Script:
    def __init__(self, generator):
        self.generator, self.random = generator, generator.random
        self.keys, self.arguments = [], []
        lines = [self.statement(index) for index in range(1, self.random.randint(1, STATEMENTS_MAX) + 1)]
        lines.append(self.random.choice(["return r"] * 4 + ["return r[1]", f"return r[{len(lines)}]", "return"]))
        self.source = (PRELUDE + "\n".join(lines)).encode()

    def statement(self, index):
        if self.generator.chance(0.06):
            return self.random.choice(FAILURES)
        if self.generator.chance(0.3):
            return f"r[{index}] = {self.random.choice(VALUES)}"
        return f"r[{index}] = {self.random.choice(USES) % self.call(self.generator.script_command(self.keys))}"

    def call(self, command):
        name, keys = command[0].upper(), keys_of(command)
        self.keys += [key for key in dict.fromkeys(keys) if key not in self.keys]
        words = [f"'{command[0].decode()}'", *map(self.expression, command[1:])]
        if name in (b"SET", b"APPEND", b"INCRBY", b"INCRBYFLOAT") and len(words) > 2 and command[2] not in keys:
            numbers = NUMBERS + INEXACT_NUMBERS * (not self.generator.is_redis_7_0)
            words[2] = self.random.choice(numbers) if self.generator.chance(0.3) else words[2]
        return f"{'sign' if name in EXPIRY_QUERIES else ''}({self.random.choice(CALLS) % ', '.join(words)})"

    def expression(self, argument):
        """Returns Lua code that a command receives as `argument`."""
        if argument in self.keys:
            return f"KEYS[{self.keys.index(argument) + 1}]"
        if is_small_integer(argument) and self.generator.chance(0.7):
            return self.random.choice(INTEGER_FORMS) % int(argument)
        if len(argument) < 50 and self.generator.chance(0.3):
            return "'" + "".join(f"\\{byte:03}" for byte in argument) + "'"
        self.arguments.append(argument)
        return f"ARGV[{len(self.arguments)}]"
