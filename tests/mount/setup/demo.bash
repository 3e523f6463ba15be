# Runs the scripts of `make run` and `make cluster` from a copy in $T. Load after ../../lib/mounts.

setup() {
    setup_kvfs
    cp -r "$KV_TOP/scripts" "$T"
    cd "$T"
    # Restarted daemons reuse their ports, which another test could take on a shared address.
    KV_DEMO_HOST=$(private_host)
    export KV_DEMO_HOST
}

deny_mounts() { printf '#!/bin/sh\necho "no device" >&2\nexit 1\n' >scripts/fuse-check; }

# Prints the commands in the output of the last `exits`, except those that need a checkout.
suggested_commands() { sed -n '/git clone/d; s/^    //p' "$T/last.out"; }

no_daemon_runs() {
    local pid
    for pid in $(processes_of "$T"); do
        if grep -qs '^kv' "/proc/$pid/comm"; then return 1; fi
    done
}
