# Helpers for tests of directory limits and of whole entries: `load ../lib/limits`, after common and expect. They use
# KV_STORE, and count keys instead of trusting the store's sum of bytes.

# A limit of 1mb has room for ten of these values.
VALUE=$(printf '%0100000d' 0)

count_keys() { kv --json du -d 0 "$1" | jq -en 'input | .keys'; }

# has_keys DIR MIN MAX
has_keys() {
    local count
    count=$(count_keys "$1") || return
    ((count >= $2 && count <= $3)) && return 0
    echo "expected $2 to $3 keys in $1, got $count"
    return 1
}

# limit_directory DIR: creates the directory with a limit of 1mb.
limit_directory() { kv mkdir -p "$1" && kv policy --limit 1mb "$1"; }

# set_values PREFIX COUNT: sets the keys PREFIX1 and so on, one at a time.
set_values() {
    local number
    for ((number = 1; number <= $2; number++)); do kv set "$1$number" "$VALUE" >/dev/null || return; done
}

# A restart or a failover can lose the end of the last client's session. A cache then grows instead of
# evicting, until that session has timed out.
awaits_no_session() { env -u KV_USER kv --json info sessions | jq -en 'input | .sessions.expected == 0' >/dev/null; }

# evicts_at_limit DIR: asserts that the directory accepts more than its limit of 1mb, and stays full.
evicts_at_limit() {
    local prefix=$1/new$((++WRITTEN_VALUES))-
    wait_until awaits_no_session || return
    set_values "$prefix" 14 && has_keys "$1" 7 10 && is 1 kv exists "${prefix}14"
}

# unpack_package DIR: creates the directory with four files, which together take as much as one VALUE.
unpack_package() {
    local part=${VALUE::25000}
    kv mkdir -p "$1/inner" && kv mset "$1/a" "$part" "$1/b" "$part" "$1/inner/c" "$part" "$1/inner/d" "$part" >/dev/null
}

# publish_packages DIR: publishes DIR/hot and DIR/cold by renaming them, as uv does.
publish_packages() {
    local name
    for name in hot cold; do unpack_package "$1/tmp" && kv mv "$1/tmp" "$1/$name" || return; done
}

write_beside_hot_package() { kv get "$1/hot/a" >/dev/null && kv set "$1/new$((++WRITTEN_VALUES))" "$VALUE" >/dev/null; }

# Lists the parent, because a stat of the package would defer its eviction.
displace_cold_package() { write_beside_hot_package "$1" && kv ls "$1" >"$T/names" && ! grep -qx cold "$T/names"; }

# evicts_whole_packages DIR [COUNT]: writes at least COUNT values (15) into DIR, while one file of DIR/hot is read.
# Asserts that this keeps all of DIR/hot, and removes all of DIR/cold. A package that was just written is evicted last.
evicts_whole_packages() {
    local number
    wait_until awaits_no_session || return
    for ((number = 1; number <= ${2:-15}; number++)); do write_beside_hot_package "$1" || return; done
    wait_until displace_cold_package "$1" && has_keys "$1/hot" 4 4
}
