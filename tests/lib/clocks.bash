# Fake clocks: `load ../lib/clocks`, after common. They apply to processes that are started through with_clock.

# make_clock: builds the preload library in $T and sets both offsets to zero.
make_clock() {
    [ -z "${SAN:-}" ] || skip "the sanitizers' library has to be loaded first"
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/clock.so" "$KV_TOP/tests/lib/moved_clock.c" -ldl
    move_clock 0 0
    # The dynamic linker only warns if it cannot load the library, and the test would pass with the real clocks.
    with_clock grep -q /clock.so /proc/self/maps
}

# move_clock AHEAD_S SLEPT_S [FILE]: sets how far the wall clock is ahead and how long the machine has been suspended. A
# FILE other than the default, $T/clock, stands for the clocks of another machine.
move_clock() { /usr/bin/python3 -c '
import os, struct, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o600)
os.write(fd, struct.pack("qq", int(sys.argv[2]), int(sys.argv[3])))' "${3:-$T/clock}" "$1" "$2"; }

with_clock() { MOVED_CLOCK=$T/clock LD_PRELOAD=$T/clock.so "$@"; }

# make_idle_clock: sets IDLE_CLOCK to a command prefix for kv, with which waits for a live node do not count toward
# --timeout.
make_idle_clock() {
    "${KV_TEST_CC:-cc}" -shared -fPIC -o "$T/idle_clock.so" "$KV_TOP/tests/lib/idle_clock.c"
    # shellcheck disable=SC2034 # for the tests
    IDLE_CLOCK=(env "LD_PRELOAD=$T/idle_clock.so" "ASAN_OPTIONS=${ASAN_OPTIONS:-}:verify_asan_link_order=0")
}
