"""Evaluates the same random Lua expressions in kvfs and in Valkey or Redis, and compares the values.

    differential_lua.py [--seed N] [--cases N] KVFS REFERENCE

A case must have the same results on both servers, or fail on both. The text of an error is not compared.
"""

import argparse
import random
import re
import struct
import sys

from differential import Connection

CASES_PER_SCRIPT = 100
SHOWN_MAX = 20

# `show` writes a number in all ways that a client can see. The sign of a NaN depends on the compiler, so `unsigned`
# removes it. `id` prevents constant folding, after which Lua 5.1 confuses the constants 0 and -0.
PRELUDE = """local function id(...) return ... end
local function unsigned(v) return v ~= v and math.abs(v) or v end
local function stored(v) redis.call('set', KEYS[1], v) return redis.call('get', KEYS[1]) end
local function counted(v) redis.call('set', KEYS[1], v) return redis.call('incr', KEYS[1]) end
local function show(ok, ...)
  if not ok then return 'error' end
  local r = {}
  for i = 1, select('#', ...) do
    local v = unsigned((select(i, ...)))
    r[i] = type(v) == 'number' and v .. ' ' .. 1 / -v .. ' ' .. EXACT or type(v) .. ' ' .. tostring(v)
  end
  return table.concat(r, '|')
end
local function collect(...)
  local r = {}
  for a, b in ... do r[#r + 1] = show(true, a, b) end
  return unpack(r)
end
local function pair(a, b) return type(a) .. type(b) end
local object = setmetatable({1, 2}, {__concat = pair, __mod = pair, __pow = pair, __add = pair, __len = pair,
                                     __index = function() return 7 end, __pairs = pair})
"""
NUMERALS = """0 1 2 3 7 10 60 255 1000 0.1 .5 3. 19.99 1e3 1E-7 1e14 1e15 1e23 1e308 5e-324 0x10 0xfe 0XFFFFFFFF 010
    99999999999999 2147483648 1700000000000000 9007199254740993 4611686018427387904 9223372036854775807
    0xffffffffffffffff 18446744073709551616""".split()
NUMERIC_TEXTS = ["-0", " 12 ", "+5", "-7", "1e", "0x", "inf", "-inf", "", "1 2", "0x1p4", "5.0", "1\\0x", "-0x10"]

# In a template, <name> stands for a random expansion of that rule.
RULES = {
    "number": ["<numeral>", "<numeral>", "id(-id(<numeral>))", "'<numeral>'", "'<numeric_text>'", "<argument>", "<small>",
               "#<word>", "math.huge", "counted('<integer>')", "stored('<numeral>')"] + ["unsigned(<arithmetic>)"] * 3,
    "small": ["0", "1", "2", "3", "5", "(-1)", "(-2)", "20", "2.5", "(-1.5)", "0.9", "'2'", "'1.7'", "(6/2)", "#ARGV"],
    "operator": list("+-*/%%^"),
    "arithmetic": [
        "id(<number>) <operator> <number>", "id(<number>)<operator>id(<number>)<operator><number>",
        "<number> <operator> -id(<number>) <operator> #<word>", "-id(<number>)", "-#<word>", "<number> ^ 2",
        "math.<unary>(<number>)", "math.<rounding>(<number>)", "math.<binary>(<number>, <number>)",
        "math.ldexp(<number>, <small>)", "tonumber(<text>) or 1", "tonumber(<text>, <base>) or 1",
    ],
    "unary": "abs acos asin atan cos cosh deg exp frexp log log10 rad sin sinh sqrt tan tanh".split(),
    "rounding": ["floor", "ceil", "modf"],
    "binary": "max min max min fmod mod pow atan2 atan log".split(),
    "base": ["2", "8", "10", "16", "36", "'16'", "16.5", "1"],
    "word": ["''", "'abc'", "'a,b,,c'", '"user:12:g 3.50"', "'a\\0b'", "'\\r\\n\\t\\\"\\\\1'", "'\\-\\.\\u1\\xz'",
             "[[1 .. #2 % 3]]", "[==[]]//]==]", "'--^a&'", "'(a(b))'", "'\\2001'"],
    "text": ["<word>", "<word>", "<number>", "<number>", "(<text> .. <text>)"],
    "pattern": ["'<item>'", "'<item><item>'", "'^<item>'", "'(<item>)<item>'", "'()<item>(<item>)'", "'<item>$'", "<small>"],
    "item": ["", ".", ".-", ".*", "%d", "%d+", "%d*", "%a*", "[^,]*", ",?", "%s*", "%.", "%g", "%%g", "%z", "%Z", "[%z,]",
             "%b()", "%f[%w]", "0", "b"],
    "replacement": ["<number>", "''", "'%0%1'", "'%2'", "'%%%-'", "'%'", "id", "string.len", "{a = 4/2, 6/2, b = false}",
                    "function() return <number> end"],
    "directive": "d i 5d 05d +d .3d u x X #x o c 3c e g .17g f .0f 8.2f s 10s -10s .3s q".split(),
    "list": ["{}", "{<text>}", "{<text>, <number>, <small>}"],
    "comparison": ["<", "<=", "==", "~=", ">", ">="],
    "case": ["<arithmetic>"] * 12 + ["<text> .. <text>", "<numeral>", "string.format('%<directive>', <text>)"] * 3 + [
        "<number> <comparison> id(<number>) + 0", "<text> .. <text> == <text>", "<text> .. <small> + <small> .. <text>",
        "<text> --[[ ' ]] .. -- \" //\n <text>", "<text> .. id(nil)", "#id(<text>)", "tostring(<number>)",
        "tonumber(<text>)", "redis.sha1hex(<text>)", "('%%%<directive>:%<directive>'):format(<number>, <number>)",
        "string.format('%<directive>', (<word>):rep(40))",
        "string.sub(<text>, <small>, <number>)", "string.sub(<text>, <number>)", "string.byte(<text>, <small>, <small>)",
        "string.rep(<text>, <small>, ',')", "string.char(<small>, <number>)", "string.len(<text>)",
        "string.upper(<text>), string.lower(<text>), string.reverse(<text>)", "string.find(<text>, <pattern>, <small>)",
        "string.find(<text>, <text>, <small>, true)", "string.match(<text>, <pattern>, <small>)",
        "string.find(<word>, 'a\\0.'), string.match(<word>, 'a\\0.')", "collect(string.gmatch(<text>, <pattern>))",
        "string.gsub(<text>, <pattern>, <replacement>)", "string.gsub(<text>, <pattern>, <replacement>, <small>)",
        "table.concat(<list>, <text>)", "table.concat(<list>, ',', <small>, <small>)", "unpack(<list>, <small>, <small>)",
        "select(<small>, 1, 2, 3)", "select('#', unpack(<list>))", "table.getn(<list>), table.maxn({[<numeral>] = 1})",
        "collect(ipairs(<list>))", "collect(pairs(<list>))", "next({[<numeral>] = 1})", "next({4, 5}, 1)",
        "table.foreach(<list>, id), table.foreachi(<list>, pair)", "table.remove(<list>)",
        "local t = <list> table.insert(t, <small>, 9) return unpack(t, -2, 6)",
        "local t = <list> table.insert(t, <text>) return table.remove(t, <small>), unpack(t)",
        "local t = {<numeral>, <numeral>, <numeral>} table.sort(t) return unpack(t)",
        "local t = {} for i = 1, 12 * <small> do t[i] = i end "
        "table.sort(t, function(a, b) return a * a % 7 <comparison> b * b % 7 end) return table.concat(t, ' ')",
        "local t = {} for i = <number>, <number> do t[#t + 1] = i if #t > 3 then break end end return unpack(t)",
        "local t = {} for i = <small>, <small>, <small> - 0.3 do t[#t + 1] = i end return unpack(t)",
        "local n = #<word> for i = #KEYS, id(8, 2) do n = n * n + i end return n",
        "local h = <numeral> for i = 1, 9 do h = (h * 1103515245 + i) % <numeral> end return h",
        "math.randomseed(<number>) return math.random(), math.random(<small>), math.random(<small>, 1000)",
        "local v = <text> return object .. v, v .. object, v .. object .. v, object % v, v % object, v ^ object, v + object",
        "#object, collect(ipairs(object)), collect(pairs(object)), table.concat(object), unpack(object, 1, 3)",
        "pcall(error, <text>, <small> * 0)", "pcall(function() error(<numeral>) end)", "pcall(error, {err = <word>})",
        "pcall(function() assert(false, <numeral>) end)", "xpcall(id, id, 1)", "xpcall(redis.call, type)",
        "type(redis), _VERSION", "(unpack or table.unpack)(<list>)",
    ],
}
PARTS = {name: [re.split(r"<(\w+)>", template) for template in templates] for name, templates in RULES.items()}


class Generator:
    def __init__(self, seed):
        self.random = random.Random(seed)

    def integer(self):
        return str(self.random.getrandbits(self.random.randint(1, 63)))

    def numeral(self):
        kind = self.random.randrange(8)
        if kind == 0:
            return repr(struct.unpack("d", struct.pack("Q", self.random.randrange(0x7FF << 52)))[0])
        if kind < 3:
            return f"{self.integer()}e{self.random.randint(-20, 5)}"
        return self.integer() if kind == 3 else self.random.choice(NUMERALS)

    def numeric_text(self):
        return self.random.choice(NUMERIC_TEXTS)

    def argument(self):
        return f"ARGV[{self.random.randint(1, 4)}]"

    def expand(self, rule):
        if rule not in PARTS:
            return getattr(self, rule)()
        parts = self.random.choice(PARTS[rule]).copy()
        parts[1::2] = map(self.expand, parts[1::2])
        return "".join(parts)

    def case(self):
        code = self.expand("case")
        return code if code.startswith(("local ", "math.randomseed")) else f"return {code}"


def evaluate(connections, prelude, seed):
    """Returns the arguments of one script, and each case with its result on both servers."""
    generator = Generator(seed)
    arguments = [generator.numeral().encode() for _ in range(4)]
    cases = [generator.case() for _ in range(CASES_PER_SCRIPT)]
    source = prelude + "return {" + ",\n".join(f"show(pcall(function() {case} end))" for case in cases) + "}"
    for connection in connections:
        connection.send([[b"EVAL", source.encode(), b"1", b"key", *arguments]])
    replies = [connection.receive() for connection in connections]
    for reply in replies:
        assert reply.type == b"*" and len(reply.value) == len(cases), (seed, reply.raw)
    return arguments, zip(cases, *([element.value for element in reply.value] for reply in replies))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="of the first script")
    parser.add_argument("--cases", type=int, default=10000)
    parser.add_argument("addresses", nargs=2, metavar="ADDRESS")
    args = parser.parse_args()
    connections = [Connection(address) for address in args.addresses]
    # Versions of Redis differ in how they write a number as the argument of a command.
    is_valkey = b"valkey_version:" in connections[1].call(b"INFO", b"server").raw
    prelude = PRELUDE.replace("EXACT", "stored(v)" if is_valkey else "('%.17g'):format(stored(v) + 0)")
    total = errors = differences = 0
    for seed in range(args.seed, args.seed + args.cases // CASES_PER_SCRIPT):
        arguments, results = evaluate(connections, prelude, seed)
        for case, ours, theirs in results:
            total += 1
            errors += ours == theirs == b"error"
            differences += ours != theirs
            if ours != theirs and differences <= SHOWN_MAX:
                print(f"KV_TEST_SEED={seed}, ARGV {arguments}: {case}\n  kvfs:      {ours}\n  reference: {theirs}")
    print(f"{total} cases, {errors} fail on both servers, {differences} differ")
    return 1 if differences or errors * 2 >= total else 0


if __name__ == "__main__":
    sys.exit(main())
