# Runs the transcripts of the manual. The caller defines `run_on HOST COMMAND`, which leaves the output in $T/output.
#
# A transcript is a ```console block. "HOST# " or "HOST$ " starts a command, "> " continues it, and other lines are its
# output. The command must succeed and print that output, ignoring the amount of white space. A line "..." matches any
# text. If the command has a comment that ends in "varies", any number matches any other.

# The host for each prompt that is not a host's name.
declare -gA HOST_OF_PROMPT=()

# section PAGE [HEADING]: prints that section of docs/PAGE with its subsections, or that subsection, or the whole page.
section() {
    awk -v heading="${2:-}" '/^## / { outer = $0 == "## " heading }
        /^###? / { inner = $0 == "### " heading }
        outer || inner || !heading' "$KV_TOP/docs/$1"
}

# blocks LANGUAGE: prints the contents of the fenced blocks in that language on standard input.
blocks() { awk -v fence="\`\`\`$1" '/^```$/ { inside = 0 } inside; $0 == fence { inside = 1 }'; }

# save_programs PAGE HOST: writes each Python block to the file that its first line names, in the host's directory.
save_programs() {
    local code
    code=$(section "$1" | blocks python)
    [ -z "$code" ] || run_on "$2" "awk '/^# [a-z]+[.]py\$/ { file = \$2 } { print >file }' <<<$(printf %q "$code")"
}

# follow PAGE [HEADING]: runs the transcripts.
follow() {
    local lines line host='' command expected
    mapfile -t lines < <(section "$@" | blocks console)
    ((${#lines[@]} > 0))
    for line in "${lines[@]}"; do
        if [[ $line =~ ^[a-z]+[#$]' ' ]]; then
            [ -z "$host" ] || check_command "$host" "$command" "$expected"
            host=${line%%[#$]*} command=${line#* } expected=
        elif [[ $line == '> '* ]]; then
            command+=$'\n'${line#> }
        else
            expected+=$line$'\n'
        fi
    done
    check_command "$host" "$command" "$expected"
}

# follow_on HOST PAGE HEADING: like follow, but HOST runs the commands of the host a.
follow_on() {
    local -A HOST_OF_PROMPT=([a]=$1)
    follow "${@:2}"
}

# check_command HOST COMMAND EXPECTED: runs the command and compares its output.
check_command() {
    local pattern normalize='s/[[:space:]]+/ /g'
    [[ $2 != *'# '*varies ]] || normalize+='; s/[0-9]+/N/g'
    echo "$1# $2"
    run_on "${HOST_OF_PROMPT[$1]:-$1}" "$2"
    pattern=$(sed -E "$normalize"'; s/[][\\*?(]/\\&/g; s/^\.{3}$/*/' <<<"$3")
    # shellcheck disable=SC2053 # a pattern
    [[ $(sed -E "$normalize" "$T/output") != $pattern ]] || return 0
    printf 'expected:\n%sgot:\n%s\n' "$3" "$(<"$T/output")"
    return 1
}
