# Shared by tests/run and tests/kernel/run, which load this file from the top directory.

# is_long_file FILE [MARK]: succeeds if tests/long-files has a pattern for FILE. Ignores the patterns that MARK follows.
is_long_file() {
    local pattern mark
    while read -r pattern mark; do
        [[ -z $mark || $mark != "${2:-}" ]] || continue
        # shellcheck disable=SC2053 # it is a pattern
        [[ $1 != tests/$pattern ]] || return 0
    done <tests/long-files
    return 1
}
