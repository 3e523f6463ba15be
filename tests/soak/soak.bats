#!/usr/bin/env bats
# The parts of `make soak` that belong in every check: see run.py.

load ../lib

python() { /usr/bin/python3 -B "$KV_TOP/tests/soak/$1" "${@:2}"; }

@test "the growth check tells a leak from warm-up, a sawtooth and a burst" {
    python test_growth.py
}
