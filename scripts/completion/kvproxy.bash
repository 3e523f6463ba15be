# bash completion for kvproxy: options, taken from `kvproxy --help=all`, and file names.
_kvproxy() {
    local cur=${COMP_WORDS[COMP_CWORD]}
    case $cur in
    -*) mapfile -t COMPREPLY < <(compgen -W "$(command kvproxy --help=all | grep -oE -- '--[a-z][a-z-]*')" -- "$cur") ;;
    *) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    esac
}

complete -o filenames -F _kvproxy kvproxy
