# Shared by tests/run and tests/kernel/run, which load this file from the top directory.

# is_long_file FILE: succeeds if tests/long-files has a pattern for FILE.
is_long_file() {
    local pattern
    while read -r pattern; do
        # shellcheck disable=SC2053 # it is a pattern
        [[ $1 != tests/$pattern ]] || return 0
    done <tests/long-files
    return 1
}
