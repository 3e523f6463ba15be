# bash completion for kv: commands and options, taken from `kv help`, and the keys of the store that the command line
# or $KV_STORE names.

# Splits the line up to the cursor into words, cur and prev. COMP_WORDS would split a store address at each ':'.
_kv_words() {
    local line=${COMP_LINE:0:COMP_POINT}
    # shellcheck disable=SC2162 # a backslash must escape a space in a key
    read -a words <<<"$line"
    [[ $line == *[[:space:]] && $line != *\\[[:space:]] ]] && words+=("")
    cur=${words[-1]} prev=${words[-2]:-}
}

# bash replaces only the text after the last ':' or '=', so remove everything up to there from each completion.
_kv_trim_prefix() {
    local prefix=${cur%"${cur##*[:=]}"} i
    [[ $COMP_WORDBREAKS == *:* ]] || return
    for i in "${!COMPREPLY[@]}"; do
        COMPREPLY[i]=${COMPREPLY[i]#"$prefix"}
    done
}

# Quotes completions that contain '$'. readline would not: it finds no file of that name and assumes a variable.
_kv_quote_dollars() {
    local i
    [[ ${COMPREPLY[*]} == *\$* ]] || return
    compopt +o filenames
    for i in "${!COMPREPLY[@]}"; do
        printf -v "COMPREPLY[i]" %q "${COMPREPLY[i]}"
    done
}

# Completes a key. A directory gets a trailing '/' and no space, so that completion can continue.
_kv_keys() {
    local dir="" type name
    [[ $cur == */* ]] && dir=${cur%/*}
    while IFS= read -r -d '' name; do
        type=${name:0:1} name=${name:1}
        [[ $type == d ]] && name+=/ && compopt -o nospace
        name=${dir:+$dir/}$name
        [[ $name == "$cur"* ]] && COMPREPLY+=("$name")
    done < <(command kv "${store[@]}" --timeout 1s ls -l -0 --limit 1000 ${dir:+"$dir"} 2>/dev/null </dev/null |
        sed -zE 's/^(.)[^ ]+ +([^ ]+ +){7}/\1/; /^l/s/ -> .*//')
}

# Prints the addresses of the replicas.
_kv_replicas() {
    command kv "${store[@]}" --timeout 1s replicas 2>/dev/null </dev/null | awk '$3 == "replica" { print $2 }'
}

# Takes the words after `kv sentinel` and prints the candidates for the last one. Names and addresses come from the
# tables of `kv sentinel status`, which are recognized by their header lines.
_kv_sentinel() {
    local word args=() table column=1
    for word in "${@:1:$#-1}"; do [[ $word == -* ]] || args+=("$word"); done
    case ${#args[@]}:${args[0]:-} in
    0:) echo status events check failover add remove adopt release && return ;;
    1:status | 1:events | 1:check | 1:failover | 1:adopt) table='^SHARD +STATE' ;;
    2:failover) table='^SHARD +NODE' column=2 ;;
    1:remove) table='^SENTINEL' ;;
    *) return ;;
    esac
    command kv "${store[@]}" --timeout 1s sentinel status "${args[@]:1}" 2>/dev/null </dev/null |
        awk -v table="$table" -v column=$column \
            '!NF { inside = 0 } inside && $3 != "primary" { print $column } $0 ~ table { inside = 1 }'
}

# Prints the numbers of the shards.
_kv_shards() {
    command kv "${store[@]}" --timeout 1s cluster status 2>/dev/null </dev/null |
        awk '!NF { inside = 0 } inside { print $1 } /^SHARD +STATE/ { inside = 1 }'
}

# Takes the words after `kv cluster` and completes the last one.
_kv_cluster() {
    local word verb="" candidates=""
    for word in "${@:1:$#-1}"; do [[ $word == -* || -n $verb ]] || verb=$word; done
    case $verb:$prev in
    :*) candidates='status check locate create add remove move rebalance spread cancel dissolve' ;;
    locate:* | spread:* | move:--key)
        _kv_keys
        return
        ;;
    rebalance:--by) candidates='slots memory' ;;
    remove:* | cancel:* | move:--to) candidates=$(_kv_shards) ;;
    esac
    mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")
}

# Prints the candidates for the last of the words after `config`: the actions, or the names of the settings.
_kv_config() {
    case " ${*:1:$#-1} " in
    *" get "* | *" set "* | *" reset "*)
        command kv "${store[@]}" --timeout 1s config --node get 2>/dev/null | awk 'NR > 1 { print $1 }'
        ;;
    *" reload "* | *" export "* | *" import "*) ;;
    *) echo get set reset reload export import ;;
    esac
}

# Takes the words after `kv setup` and prints the completions of the last one.
_kv_setup() {
    case "$prev: ${*:1:$#-1} " in
    --ssh-user:*) compgen -u -- "$cur" ;;
    --cache:* | --max-size:* | --days:* | --name:* | --as:* | --limit:* | --s3-endpoint:* | --s3-region:*) ;;
    --s3-addressing:*) compgen -W 'auto path host' -- "$cur" ;;
    --s3-credentials:* | --s3-ca-file:*) compgen -f -- "$cur" ;;
    -o:* | --options:* | --unset:*)
        compgen -P "${cur%"${cur##*,}"}" -W 'hard lazydirtimes nolock notify ro rw soft timeo writeback' -- "${cur##*,}"
        ;;
    --group:*) compgen -g -- "$cur" ;;
    --dir:* | --bucket:* | *" client "*) compgen -d -- "$cur" ;;
    *" init "* | *" apply "* | *" add "* | *" remove "*) compgen -A hostname -- "$cur" ;;
    *" server "* | *" renew "* | *" rotate "* | *" team "* | *" reset "*) ;;
    *) compgen -W 'init apply server client add remove renew rotate team reset' -- "$cur" ;;
    esac
}

_kv() {
    local words cur prev word candidates command="" store=() i
    _kv_words
    for ((i = 1; i < ${#words[@]} - 1; i++)); do
        word=${words[i]}
        case $word in
        --durability) i=$((i + 1)) ;;
        -s | --store | --password-file | --user | --tls-*-file | --tls-protocols)
            store+=("$word" "${words[++i]}")
            ;;
        --timeout) ((++i)) ;;
        --store=* | --password-file=* | --user=* | --tls | --tls-*=* | --replica) store+=("$word") ;;
        -*) ;;
        *) command=$word && break ;;
        esac
    done
    case $prev in
    -s | --store)
        mapfile -t COMPREPLY < <(compgen -W 'kv:// kvs:// kv+sentinel:// kv+unix://' -- "$cur" && compgen -d -- "$cur")
        compopt -o nospace
        ;;
    --durability) mapfile -t COMPREPLY < <(compgen -W 'written replicated synced' -- "$cur") ;;
    --password-file | --tls-*-file | --redis-*-file | --file | --repair) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    --user | --tls-protocols | --timeout | --ttl | --limit | --after | --depth | --if-version | \
        --prefix | --mode | -m | --since | --interval | --count) ;;
    *)
        if [[ $cur == -* ]]; then
            candidates=$(command kv help $command 2>/dev/null | grep -oE -- '--[a-z][a-z-]*')
            mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")
        elif [[ -z $command || $command == help ]]; then
            candidates=$(command kv help | sed -nE 's/^  ([a-z]+) .*/\1/p')
            mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")
        else
            case $command in
            import | export)
                mapfile -t COMPREPLY < <(compgen -f -- "$cur") && _kv_keys
                if [[ $command == import && $cur == redis* && ${#COMPREPLY[@]} -eq 0 ]]; then
                    mapfile -t COMPREPLY < <(compgen -W 'redis:// rediss:// redis+sentinel:// redis+unix://' -- "$cur")
                    compopt -o nospace
                fi
                ;;
            dump | load | check) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
            top) mapfile -t COMPREPLY < <(compgen -d -- "$cur") ;;
            replicaof) mapfile -t COMPREPLY < <(compgen -W none -- "$cur") ;;
            failover | forget) mapfile -t COMPREPLY < <(compgen -W "$(_kv_replicas)" -- "$cur") ;;
            member)
                [[ $prev == member ]] && candidates=remove || candidates=$(_kv_replicas)
                mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")
                ;;
            replicas | promote | whoami | passwd) ;;
            user) [[ $prev != user ]] || mapfile -t COMPREPLY < <(compgen -W "add passwd permit remove list" -- "$cur") ;;
            sentinel) mapfile -t COMPREPLY < <(compgen -W "$(_kv_sentinel "${words[@]:i+1}")" -- "$cur") ;;
            config) mapfile -t COMPREPLY < <(compgen -W "$(_kv_config "${words[@]:i+1}")" -- "$cur") ;;
            setup) mapfile -t COMPREPLY < <(_kv_setup "${words[@]:i+1}") ;;
            cluster) _kv_cluster "${words[@]:i+1}" ;;
            *) _kv_keys ;;
            esac
        fi
        ;;
    esac
    _kv_trim_prefix
    _kv_quote_dollars
}

complete -o filenames -F _kv kv
