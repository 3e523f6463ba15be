# Clocks that a test moves: `load ../clocks`, after lib. Processes that are started with_clock go by them.

# make_clock: the clocks of $T, not moved yet.
make_clock() {
    [ -z "${SAN:-}" ] || skip "the sanitizers' library has to be loaded first"
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/clock.so" "$KV_TOP/tests/lib/moved_clock.c" -ldl
    move_clock 0 0
}

# move_clock AHEAD_S SLEPT_S [FILE]: the wall clock is so much ahead, and the machine has slept for so long. Whoever goes by
# FILE, instead of $T/clock, is on another machine.
move_clock() { /usr/bin/python3 -c '
import os, struct, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o600)
os.write(fd, struct.pack("qq", int(sys.argv[2]), int(sys.argv[3])))' "${3:-$T/clock}" "$1" "$2"; }

with_clock() { MOVED_CLOCK=$T/clock LD_PRELOAD=$T/clock.so "$@"; }
