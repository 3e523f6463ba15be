# bash completion for kvsentinel: options, taken from `kvsentinel --help=all`, and file names.
_kvsentinel() {
    local cur=${COMP_WORDS[COMP_CWORD]}
    case $cur in
    -*) mapfile -t COMPREPLY < <(compgen -W "$(command kvsentinel --help=all | grep -oE -- '--[a-z][a-z-]*')" -- "$cur") ;;
    *) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    esac
}

complete -o filenames -F _kvsentinel kvsentinel
