# bash completion for kvproxy: its options, as its own help tells them, and the names of files.
_kvproxy() {
    local cur=${COMP_WORDS[COMP_CWORD]}
    case $cur in
    -*) mapfile -t COMPREPLY < <(compgen -W "$(command kvproxy --help | grep -oE -- '--[a-z][a-z-]*')" -- "$cur") ;;
    *) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    esac
}

complete -o filenames -F _kvproxy kvproxy
