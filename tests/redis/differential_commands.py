"""Generates the random commands of differential.py.

No reply may depend on timing. An expiry is therefore either in the past or days away, and the relative ones of a round
are hours apart, so that GT and LT have the same result on both servers.

Where Redis and Valkey reject invalid commands differently, kvfs follows Redis, so a run against Valkey has few of them.
"""

import random

from differential_scripts import Script, cache_commands, digest_of, keys_of

DATABASES = [b"0", b"1", b"15"]
ABSOLUTE_TIME_S = 4_000_000_000  # later than any relative expiry
STEPS = 120

PARTS = [b"a", b"b", b"c", b"user:1", b"", b".", b"..", b"@value", b"@db1", b"@db15", b"@db0", b".kvfs", b"%", b"%%25"]
PARTS += [b"%zz", b"%.", b"%-x", b"%@value", b"x=%20", b"%00", b"\0", b"a\0b", b"\xff\xfe", b"\r\n", b" ", b"*", b"[a]"]
PARTS += [b"{t}", b"http:", b"caf\xc3\xa9", b"\\", b"x" * 255, b"x" * 256, b"x" * 506, b"x" * 507, b"x" * 1024]
PARTS += [b"%+" + b"x" * 253, b"%-xxx", b"%" * 100, b"\0" * 85]
INTEGERS = [0, 1, -1, 2, -2, 3, 5, -7, 10, 100, 254, 255, 256, 9999, 10000, 2**31, 2**63 - 1, 2**63 - 2, -(2**63)]
NOT_INTEGERS = [b"", b"x", b" 1", b"1 ", b"+1", b"01", b"-0", b"1.0", b"1e3", b"0x10", b"1\0", b"%d" % 2**63, b"-"]
FLOATS = [b"0.1", b"-0.1", b"1.5", b"3.0e3", b"1e-5", b"1e17", b"-0.0", b".5", b"5.", b"inf", b"nan", b"1e5000", b"1e-20"]
KEYWORDS = b"NX XX GT LT GET EX PX EXAT PXAT KEEPTTL PERSIST DB REPLACE MATCH COUNT TYPE LEN IDX SYNC nonsense".split()

# Each entry is a weight and a template. A word in lower case names the method of Generator that produces arguments.
TEMPLATES = [
    (12, "SET key value"),
    (12, "SET key value set_options"),
    (8, "GET key"),
    (2, "SETNX key value"),
    (2, "SETEX key ttl value"),
    (2, "PSETEX key ttl value"),
    (2, "GETSET key value"),
    (2, "GETDEL key"),
    (4, "GETEX key getex_options"),
    (3, "MGET keys"),
    (4, "MSET pairs"),
    (2, "MSETNX pairs"),
    (3, "APPEND key value"),
    (2, "STRLEN key"),
    (3, "GETRANGE key integer integer"),
    (1, "SUBSTR key integer integer"),
    (3, "SETRANGE key offset value"),
    (2, "LCS key key lcs_options"),
    (2, "INCR key"),
    (2, "DECR key"),
    (2, "INCRBY key integer"),
    (2, "DECRBY key integer"),
    (3, "INCRBYFLOAT key float"),
    (3, "EXPIRE key ttl expire_options"),
    (2, "PEXPIRE key ttl expire_options"),
    (2, "EXPIREAT key time_s expire_options"),
    (2, "PEXPIREAT key time_ms expire_options"),
    (2, "PERSIST key"),
    (2, "TTL key"),
    (1, "PTTL key"),
    (2, "EXPIRETIME key"),
    (2, "PEXPIRETIME key"),
    (4, "DEL keys"),
    (1, "UNLINK keys"),
    (2, "EXISTS keys"),
    (1, "TOUCH keys"),
    (1, "TYPE key"),
    (5, "RENAME key key"),
    (3, "RENAMENX key key"),
    (5, "COPY key key copy_options"),
    (3, "MOVE key database"),
    (1, "RANDOMKEY"),
    (2, "KEYS pattern"),
    (1, "SCAN 0 scan_options"),
    (2, "DBSIZE"),
    (0.3, "FLUSHDB flush_options"),
    (0.1, "FLUSHALL flush_options"),
    (0.5, "MEMORY USAGE key"),
    (2, "SELECT database"),
    (4, "MULTI"),
    (1, "EXEC"),
    (0.5, "DISCARD"),
    (4, "WATCH keys"),
    (0.5, "UNWATCH"),
    (0.3, "RESET"),
    (0.5, "PING"),
    (0.5, "PING value"),
    (0.5, "ECHO value"),
    (0.2, "TIME"),
    (0.3, "CLIENT SETNAME client_name"),
    (0.3, "CLIENT GETNAME"),
    (0.3, "COMMAND GETKEYS MSET pairs"),
    (0.3, "NOSUCHCOMMAND key value"),
    (0.2, "OBJECT key key"),
    (7, "EVAL script"),
    (2, "EVAL_RO script"),
    (3, "EVALSHA cached_script"),
    (1, "EVALSHA_RO cached_script"),
    (0.3, "EVAL keyless_script"),
]
VALKEY_TEMPLATES = [(4, "SET key value IFEQ value set_options"), (4, "DELIFEQ key value")]
# kvfs rejects the first two in a script. The replies of the others may differ, which a script's reply would hide.
NOT_IN_SCRIPTS = ("COPY", "MOVE", "LCS", "OBJECT", "NOSUCHCOMMAND")


def sets_expired_key(command):
    """Redis 7.0 stores such a key although it has expired, and counts it until a command looks it up."""
    times = [time for option, time in zip(command, command[1:]) if option.upper() in (b"EXAT", b"PXAT")]
    return command[0].upper() == b"SET" and any(time.isdigit() and int(time) < ABSOLUTE_TIME_S for time in times)


def may_do_nothing(command):
    """Such a write may leave the key as it was, and then aborts a transaction only in Redis."""
    return sets_expired_key(command) or (command[0].upper() == b"APPEND" and command[-1] == b"")


def is_for_scripts(template):
    name, *arguments = template.split()
    return name not in NOT_IN_SCRIPTS and arguments[:1] in (["key"], ["keys"], ["pairs"])


class Generator:
    def __init__(self, seed, server_info, omitted):
        """`server_info` is the reference's reply to INFO SERVER."""
        self.random = random.Random(seed)
        self.is_valkey = b"valkey_version" in server_info
        self.is_redis_7_0 = b"redis_version:7.0." in server_info
        templates = TEMPLATES + VALKEY_TEMPLATES * self.is_valkey
        self.templates = [entry for entry in templates if entry[1].split()[0] not in omitted]
        self.script_templates = [entry for entry in self.templates if is_for_scripts(entry[1])]
        self.has_one_key_per_script = "MULTI" in omitted  # a script is a transaction too
        self.cached_sources = []
        self.ttl_hours = self.random.sample(range(100, 100_000), 5000)
        self.error_rate = 0 if self.is_valkey else self.random.choice([0, 0.02, 0.15])
        self.uses_watch = self.chance(0.7)
        # The keys share few parts, so that many are prefixes of others.
        parts = [b"a"] + self.random.sample(PARTS, self.random.randint(1, 4))
        self.key_pool = [b"/".join(self.some(parts, 1, 3)) for _ in range(self.random.randint(2, 12))]
        self.value_pool = [self.new_value() for _ in range(6)]

    def steps(self):
        """Returns a list of (connection, is inline, commands)."""
        steps = [(connection, False, [[b"HELLO", self.random.choice([b"2", b"3"])]]) for connection in (0, 1)]
        in_multi = [False, False]
        for _ in range(STEPS):
            connection, commands = self.random.randrange(2), []
            for _ in range(self.random.choice([1, 1, 1, 2, 4, 12])):
                command = [b"EXEC"] if in_multi[connection] and self.chance(0.25) else self.command(self.templates)
                name = command[0].upper()
                if may_do_nothing(command) if self.uses_watch else name == b"WATCH":
                    continue
                if self.is_valkey and in_multi[connection] and name in (b"MULTI", b"WATCH"):
                    continue
                if name in (b"MULTI", b"EXEC", b"DISCARD", b"RESET"):
                    in_multi[connection] = name == b"MULTI"
                commands += [command, [b"EXISTS", command[1]]] if sets_expired_key(command) else [command]
            if commands:
                steps.append((connection, self.chance(0.1), commands))
        steps.insert(2, (0, False, cache_commands(self.cached_sources)))
        return steps

    def command(self, choices):
        command = []
        weights, templates = zip(*choices)
        for word in self.random.choices(templates, weights)[0].split():
            arguments = getattr(self, word)() if word.islower() else self.keyword(word.encode())
            command += arguments if isinstance(arguments, list) else [arguments]
        if command[0].upper().startswith(b"EVAL"):  # the commands in the script have had both steps
            return command
        if self.chance(self.error_rate) and command[0].upper() != b"COMMAND":  # whose arity depends on the version
            self.damage(command)
        self.make_deterministic(command)
        return command

    def script_command(self, declared_keys):
        while True:
            command = self.command(self.script_templates)
            has_other_key = len({*declared_keys, *keys_of(command)}) > 1
            if not may_do_nothing(command) and not (self.has_one_key_per_script and has_other_key):
                return command

    def script(self):
        script = Script(self)
        return [script.source, b"%d" % len(script.keys), *script.keys, *script.arguments]

    def cached_script(self):
        source, *arguments = self.script()
        self.cached_sources.append(source)
        return [digest_of(source), *arguments]

    def keyless_script(self):
        """Most of these have an invalid number of keys."""
        return [b"return 1", self.integer()]

    def damage(self, command):
        command[:] = [argument[:4000] for argument in command]  # a value may become a key
        position = self.random.randint(1, len(command))
        other = self.random.choice([self.random.choice(KEYWORDS), self.integer(), self.key()])
        command[position : position + self.random.randint(0, 2)] = [other] * self.random.randint(0, 1)
        if command[0].upper() == b"SCAN":  # Redis ignores the rest of a cursor after a NUL
            command[:] = [argument.replace(b"\0", b"x") for argument in command]

    def make_deterministic(self, command):
        """Replaces each valid relative expiry with a distant one, also where `damage` has put a number."""
        name = command[0].upper()
        for i, argument in enumerate(command[2:], 2):
            unit = command[i - 1].upper()
            if i == 2:
                unit = {b"SETEX": b"EX", b"EXPIRE": b"EX", b"PSETEX": b"PX", b"PEXPIRE": b"PX"}.get(name)
            if not argument.isdigit() or argument.startswith(b"0") or len(argument) > 10:
                continue
            if unit in (b"EX", b"PX"):
                command[i] = b"%d" % (self.ttl_hours.pop() * (3600 if unit == b"EX" else 3_600_000))

    def chance(self, probability):
        return self.random.random() < probability

    def some(self, choices, least, most):
        return self.random.choices(choices, k=self.random.randint(least, most))

    def keyword(self, word):
        return word.lower() if self.chance(0.3) else word

    def options(self, *choices, most=2):
        """Each choice is a keyword, or a keyword and the method that produces its argument."""
        arguments = []
        for choice in self.some(choices, 0, most):
            arguments += [self.keyword(choice[0]), choice[1]()] if isinstance(choice, tuple) else [self.keyword(choice)]
        return arguments

    def key(self):
        return self.random.choice(self.key_pool)

    def keys(self):
        return self.some(self.key_pool, 1, 40 if self.chance(0.05) else 3)

    def pairs(self):
        return [argument for key in self.keys()[:8] for argument in (key, self.value())]

    def new_value(self):
        size = self.random.choice([0, 1, 3, 8, 20, 44, 45, 255, 256, 300])
        if self.chance(0.02):
            size = self.random.choice([65535, 65536, 70000])
        text = bytes(self.random.choices(b"abc\0\xff\r ", k=size))
        return self.random.choice([text, text, self.integer(), self.float()])

    def value(self):
        return self.random.choice(self.value_pool)

    def client_name(self):
        return self.random.choice([b"", b"app", b"a:1", b"a b", b"a\n", b"\xff"])

    def number(self, choices):
        return self.random.choice(NOT_INTEGERS) if self.chance(0.05) else b"%d" % self.random.choice(choices)

    def integer(self):
        return self.number(INTEGERS)

    def float(self):
        return self.random.choice(FLOATS) if self.chance(0.7) else self.integer()

    def offset(self):
        return self.number([0, 1, 2, 5, 250, 255, 256] * 5 + [-1, 65534, 70000, 2**62])

    def ttl(self):
        return self.number([1] * 12 + [0, -1, -(2**63), 2**63 - 1])

    def time_s(self):
        return self.number([ABSOLUTE_TIME_S + i for i in range(3)] * 4 + [1, 0, -1, 2**63 - 1])

    def time_ms(self):
        return self.number([ABSOLUTE_TIME_S * 1000 + i for i in (0, 1, 499, 500, 999, 1000)] * 2 + [1, 0, -1])

    def database(self):
        return self.random.choice(DATABASES) if self.chance(0.9) else self.number([16, -1, 2**40])

    def pattern(self):
        if self.chance(0.2):
            return b"*"
        pattern = self.key()[: self.random.choice([0, 1, 2, 3, 5, 300])]
        wildcards = [b"*", b"*", b"?", b"[a-c]", b"[^a]", b"[/%]", b"\\*", b"/", b"a", b"[", b"\\", b"[]"]
        pattern += b"".join(self.some(wildcards, 0, 3))
        return pattern if pattern.strip(b"*") else b"*"  # in Redis, only a single '*' matches the empty key

    def expiry_choices(self):
        return (b"EX", self.ttl), (b"PX", self.ttl), (b"EXAT", self.time_s), (b"PXAT", self.time_ms)

    def set_options(self):
        return self.options(b"NX", b"XX", b"GET", b"GET", b"KEEPTTL", *self.expiry_choices(), most=3)

    def getex_options(self):
        if self.is_valkey:
            return self.options(b"PERSIST", (b"EX", lambda: b"1"), (b"EXAT", lambda: b"1"), most=1)
        return self.options(b"PERSIST", *self.expiry_choices())

    def expire_options(self):
        return self.options(b"NX", b"XX", b"GT", b"LT")

    def lcs_options(self):
        return self.options(b"LEN", b"IDX", b"IDX", b"WITHMATCHLEN", (b"MINMATCHLEN", self.integer), most=3)

    def copy_options(self):
        return self.options(b"REPLACE", (b"DB", self.database))

    def scan_options(self):
        return self.options((b"MATCH", self.pattern), (b"COUNT", self.integer), (b"TYPE", lambda: b"string"))

    def flush_options(self):
        return self.options(b"SYNC", b"ASYNC", most=1)
