# bash completion for kvsentinel: its options, as its own help tells them, and its configuration file.
_kvsentinel() {
    local cur=${COMP_WORDS[COMP_CWORD]}
    case $cur in
    -*) mapfile -t COMPREPLY < <(compgen -W "$(command kvsentinel --help | grep -oE -- '--[a-z][a-z-]*')" -- "$cur") ;;
    *) mapfile -t COMPREPLY < <(compgen -f -- "$cur") ;;
    esac
}

complete -o filenames -F _kvsentinel kvsentinel
