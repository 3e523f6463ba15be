# bash completion for kvfs and mount.kvfs: store addresses, directories, and the mount options from `kvfs --help=all`.

# Prints NAME or NAME= for each mount option, or NAME=CHOICE for each of its choices.
_kvfs_options() {
    local option help choices choice list=': (([a-z+-]+, )*[a-z+-]+) or ([a-z+-]+) \(default'
    command kvfs --help=all 2>/dev/null | sed -zE 's/\n {3,}/ /g' | sed -n 's/^  -o //p' | while read -r option help; do
        choices=
        [[ $option != *='yes|no' ]] || choices='yes no'
        [[ ! $help =~ $list ]] || choices="${BASH_REMATCH[1]//,/} ${BASH_REMATCH[3]}"
        for choice in ${choices:-""}; do echo "${option/=*/=}$choice"; done
    done
}

_kvfs() {
    local cur=${COMP_WORDS[COMP_CWORD]} after_o=' -o +([^ ]*)$' list last
    # bash splits COMP_WORDS at = and :, and replaces only the text after the last of those, which is $2.
    if [[ ${COMP_LINE:0:COMP_POINT} =~ $after_o ]]; then
        list=${BASH_REMATCH[1]} last=${list##*,}
        if [[ $last == *-file=* ]]; then
            mapfile -t COMPREPLY < <(compgen -P "${list%=*}=" -f -- "${last#*=}")
        else
            mapfile -t COMPREPLY < <(compgen -P "${list%"$last"}" -W "$(_kvfs_options)" -- "$last")
        fi
        COMPREPLY=("${COMPREPLY[@]#"${list%"$2"}"}")
        compopt -o nospace
    elif [[ $cur == -* ]]; then
        mapfile -t COMPREPLY < <(compgen -W '-o -f -d -h --help -V --version' -- "$cur")
    else
        mapfile -t COMPREPLY < <(compgen -d -- "$cur" &&
            compgen -W 'kv:// kvs:// kv+sentinel:// kv+hash:// kv+unix:// redis:// rediss:// redis+sentinel://' -- "$cur")
        compopt -o filenames
    fi
}

complete -F _kvfs kvfs mount.kvfs
