# Load for the tests of dumps: `load ../lib/dump`, after `load ../lib/shard`.

DUMP_CLIENT=(/usr/bin/python3 -B "$KV_TOP/tests/lib/dump_client.py")

# start_renames NODE PLACE...: keeps renaming eight files, half of them with their directory, from place to place.
start_renames() {
    on "$1" mkdir -p "${@:2}"
    "${DUMP_CLIENT[@]}" rename "kv://$(address_of "$1")" "$T" "${@:2}" 3>&- &
    NODE_PID[renames]=$!
    wait_until test -e "$T/renaming"
}

# stop_load NAME: fails if that background job has failed.
stop_load() {
    local pid=${NODE_PID[$1]}
    unset "NODE_PID[$1]"
    touch "$T/stop"
    wait "$pid"
}

# Reads keys, one on each line, and succeeds if each file of start_renames is there exactly once.
has_each_file_once() { is "$(echo /f{0..7})" sh -c 'grep -o "/f[0-7]$" | sort | xargs'; }

list_dump() { lz4 -d <"$1" | tar -tf -; }
