#!/usr/bin/env bats
# The bash completion and the manual follow the mount options in `kvfs --help=all`.

load ../lib/common

# completed TEXT: prints bash's completions for `kvfs -o TEXT`.
completed() {
    local COMP_WORDS=(kvfs -o "$1") COMP_CWORD=2 COMP_LINE="kvfs -o $1" COMP_POINT=$((8 + ${#1}))
    compopt() { :; }
    source "$KV_TOP/scripts/completion/kvfs.bash"
    _kvfs kvfs "${1##*[=:]}"
    echo "${COMPREPLY[*]}"
}

@test "bash completes mount options and their choices" {
    [ "$(completed ro,nol)" = ro,nolock ]
    [ "$(completed cache)" = cache-size= ]
    [ "$(completed snap)" = 'snapshot-at-exit=yes snapshot-at-exit=no' ]
    [ "$(completed dura)" = "$(echo durability={memory,written,replicated,synced})" ]
    [ "$(completed durability=s)" = synced ]
    [ "$(completed uid=1,nol)" = 1,nolock ]
    [ "$(completed "password-file=$KV_TOP/READ")" = "$KV_TOP/README.md" ]
}

@test "the manual names every mount option" {
    local option options
    options=$(completed '')
    [[ $options == *nolock* ]]
    cat "$KV_TOP"/docs/man/{kvfs.8,kvfs-redis.5}.md >"$T/page"
    for option in $options; do
        echo "$option"
        grep -qw -- "${option%=*}" "$T/page"
    done
}
