#!/usr/bin/env bats
# One minute of `make soak`, with the Python cache alone and at a low request rate: see run.py.

load ../lib/common

python() { /usr/bin/python3 -B "$KV_TOP/tests/soak/$1" "${@:2}"; }

@test "the growth check tells a leak from warm-up, a sawtooth and a burst" {
    python test_growth.py
}

@test "joblib gets no error from a full, spread cache during snapshots, failovers and slot migrations" {
    is_long
    needs_mount
    python run.py --seconds 60 --programs joblib --store-mib 6 --pace 0.4 --logs "$T/logs" \
        --seed "$KV_TEST_SEED" || { tail -n 60 "$T/logs/events.log" "$T/logs/daemons.log" && return 1; }
}
