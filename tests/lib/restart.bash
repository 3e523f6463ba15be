# Restarts the daemon of a mount: `load ../lib/restart`, after common. Each function takes the mount point.

# has_new_daemon DIR OLD KEEPER: daemon_of prints the keeper while that has no daemon.
has_new_daemon() {
    local daemon
    daemon=$(daemon_of "$1")
    [[ $daemon =~ ^[0-9]+$ && $daemon != "$2" && $daemon != "$3" ]]
}

# Returns once another daemon has started, and sends no request to the mount.
kill_daemon() {
    local daemon keeper
    daemon=$(daemon_of "$1") keeper=$(keeper_of "$1")
    kill -KILL "$daemon" && wait_until has_new_daemon "$1" "$daemon" "$keeper"
}

# Returns once another daemon serves the mount.
crash_daemon() { kill_daemon "$1" && timeout 60 stat --file-system "$1" >/dev/null; }

upgrade_daemon() {
    local daemon keeper
    daemon=$(daemon_of "$1") keeper=$(keeper_of "$1")
    timeout 60 kvfs --restart "$1" && wait_until has_new_daemon "$1" "$daemon" "$keeper"
}
