#!/usr/bin/env bats
# An abbreviated option that a release accepted keeps its meaning; see kvcore/config/long_options.h. No release of the
# kvfs program accepts abbreviations.

load ../lib/common
load ../lib/expect

keeps_abbreviations() {
    LC_ALL=C KV_STORE=kv+unix://$T/s.sock timeout 300 /usr/bin/python3 "$BATS_TEST_DIRNAME/abbreviations.py" "$1"
}

@test "kvcored keeps every released abbreviation" { keeps_abbreviations kvcored; }

@test "kvsentinel keeps every released abbreviation" { keeps_abbreviations kvsentinel; }

@test "kvproxy keeps every released abbreviation" { keeps_abbreviations kvproxy; }

@test "kv and its commands keep every released abbreviation" { keeps_abbreviations kv; }

@test "an abbreviation takes its value in either form, also in a reload" {
    echo 'max-connections = 77' >"$T/a=b.conf"
    start_server --c="$T/a=b.conf" --k 5
    exits 0 '\<77\>' kv --t 20s config get max-connections
    echo 'max-connections = 78' >"$T/a=b.conf"
    kv --t=20s config reload
    exits 0 '\<78\>' kv config get max-connections
    exits 0 '\<5\>' kv config get keep-snapshots
}

@test "a value or an operand that looks like an abbreviation is unchanged" {
    cd "$T"
    : >./--rep
    for option in -c --c --config; do exits 0 'is valid' kvcored $option --rep --check-config; done
    exits 2 "unexpected argument '--rep'" kvcored -- --rep
    exits 2 "'--j' is not a duration" kv --t --j help
    start_server
    kv set -- key --n
    is --n kv get key
}

@test "a prefix of two options of the same release is rejected" {
    LC_ALL=C exits 2 ambiguous kvcored --re=x --version
    exits 2 'unknown option --l ' kv -s "kv+unix://$T/s.sock" ls --l
}
