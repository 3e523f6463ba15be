"""Compares the script libraries `bit` and `cjson` with those of a real Redis or Valkey, on random arguments.

    differential_libraries.py KVFS REFERENCE SEED ROUNDS

Error messages and the order of an object's members may differ. kvfs may reject a text that is not strict JSON.
"""

import json
import random
import sys

from differential import Connection

BIT_FUNCTIONS = "tobit bnot bswap band bor bxor lshift rshift arshift rol ror tohex".split()
NUMBERS = ["0.5", "1.5", "-2.5", "2^31", "2^32", "2^53 + 2", "1e14", "1e100", "1/3", "19.99", "1/0", "0/0"]
OTHERS = ["nil", "true", "false", "cjson.null", "'12'", "' 1e3 '", "'0xffffffffffffffff'", "''", "{}", "type"]
KEYS = ["1", "2", "3", "6", "10", "11", "12", "0", "-1", "1.5", "'1'", "'a'", "'b/\\0'", "''", "true"]
FIXED = [
    "cjson.encode()", "cjson.encode(1, 2)", "cjson.decode('1', 2)", "cjson.decode(false)", "cjson.decode('[1\\0]')",
    "cjson.decode(1/3) == 1/3", "cjson.decode('null') == cjson.null", "{cjson.null, type(cjson.null)}",
    "cjson.encode({[1.7e12] = 1})", "cjson.encode({[1/0] = 1})", "cjson.decode('{\"a\":1,\"a\":2}').a",
    "cjson.encode({1, 2, 3, 4, 5, [12] = 6})", "cjson.encode({1, 2, 3, 4, 5, [13] = 6})",
    "cjson.encode(setmetatable({1, nil, 3}, {__index = error, __len = error, __pairs = error}))",
    "cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))",
    "cjson.encode({cjson.decode(('['):rep(1000) .. (']'):rep(1000))})",
    "#cjson.decode(('['):rep(1001) .. (']'):rep(1001))",
    "cjson.encode(cjson.decode('[' .. ('{\"a\":[1,\"b\"]},'):rep(2000) .. '\"' .. ('x'):rep(1e5) .. '\"]'))",
]


def make_number(rng):
    return rng.choice([rng.randint(-40, 40), rng.randint(-2**33, 2**33), rng.uniform(-1, 1) * 10**rng.randint(-9, 22)])


def make_scalar(rng):
    return rng.choice([str(make_number(rng))] * 4 + [rng.choice(NUMBERS), rng.choice(OTHERS)])


def make_string(rng):
    return "'" + "".join(f"\\{byte}" for byte in rng.randbytes(rng.randrange(20))) + "'"


def make_lua_value(rng, depth):
    if depth == 0 or rng.random() < 0.3:
        return rng.choice([make_scalar, make_string])(rng)
    count = rng.randrange(4)
    keys = rng.choice([range(1, count + 1), rng.sample(KEYS, count)])
    return "{" + ", ".join(f"[{key}] = {make_lua_value(rng, depth - 1)}" for key in keys) + "}"


def make_document(rng, depth):
    text = "".join(rng.choices('ab"\\/\n\x01\x7f\xe9\u20ac\U0001f600', k=rng.randrange(5)))
    if depth == 0 or rng.random() < 0.3:
        return rng.choice([make_number(rng), text, text + "\0", None, True, False, -0.0, 2**64])
    values = [make_document(rng, depth - 1) for _ in range(rng.randrange(4))]
    return rng.choice([values, {f"{text}{index}": value for index, value in enumerate(values)}])


def make_round(rng):
    """Yields an expression, its ARGV[1], and whether kvfs may reject it."""
    name, arguments = rng.choice(BIT_FUNCTIONS), [make_scalar(rng) for _ in range(rng.choice([0, 1, 2, 2, 2, 4]))]
    if name == "tohex" and len(arguments) > 1:
        arguments[1] = str(rng.randint(-10, 10))  # some versions of Redis crash at 2^31 digits
    yield f"bit.{name}({', '.join(arguments)})", b"", False
    yield f"cjson.encode({make_lua_value(rng, 3)})", b"", False
    text = json.dumps(make_document(rng, 3), ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, 1])).encode()
    yield "cjson.encode(cjson.decode(ARGV[1]))", text, False
    at, byte = rng.randrange(len(text)), rng.choice(b'\0\xff\t\f "\\,:[]{}0.eud-+')
    yield "cjson.encode(cjson.decode(ARGV[1]))", text[:at] + bytes([byte]) + text[at + rng.randrange(2):], True


def sort_members(reply):
    return json.loads(reply.value.decode("latin-1"), object_pairs_hook=lambda pairs: tuple(sorted(pairs, key=repr)))


def is_equivalent(ours, theirs, may_reject):
    if ours.type == b"-":
        return may_reject or theirs.type == b"-"
    return ours.raw == theirs.raw or (sorted(ours.raw) == sorted(theirs.raw) and sort_members(ours) == sort_members(theirs))


def main():
    connections, rng = list(map(Connection, sys.argv[1:3])), random.Random(sys.argv[3])
    cases = [(expression, b"", False) for expression in FIXED]
    cases += [case for _ in range(int(sys.argv[4])) for case in make_round(rng)]
    for expression, argument, may_reject in cases:
        ours, theirs = (each.call(b"EVAL", b"return " + expression.encode(), b"0", argument) for each in connections)
        if not is_equivalent(ours, theirs, may_reject):
            sys.exit(f"{expression} {argument}\n    kvfs:      {ours.raw!r:.400}\n    reference: {theirs.raw!r:.400}")


if __name__ == "__main__":
    main()
