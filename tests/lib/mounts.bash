# Prerequisites and helpers for tests of mounts of a server: `load ../lib/mounts`, after `load ../lib/common`.

# shellcheck source=tests/lib/ports.bash
. "${BASH_SOURCE[0]%/*}/ports.bash"

# can_open_handles: succeeds with CAP_DAC_READ_SEARCH (bit 2), which open_by_handle_at(2) requires.
can_open_handles() { ((0x$(sed -n 's/^CapEff:[[:space:]]*//p' /proc/self/status) & 4)); }

# A value for KV_MOUNT_PREFIX that leaves root only the capability to mount.
export ONLY_SYS_ADMIN='setpriv --inh-caps -all --bounding-set -all,+sys_admin'

has_lines() { [ -e "$1" ] && [ "$(wc -l <"$1")" -ge "$2" ]; }

# await_more_lines FILE COUNT: waits until a background writer has appended that many more lines.
await_more_lines() { wait_until has_lines "$1" 1 && wait_until has_lines "$1" $(($(wc -l <"$1") + $2)); }
