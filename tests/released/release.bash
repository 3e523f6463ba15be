# use_release COMMIT [--mount]: selects the release's programs: KV_BIN for servers and the mount, PATH for the
# operator's kv.
use_release() {
    local status=0
    [ $# -eq 1 ] || needs_mount
    OLD_BIN=$("$BATS_TEST_DIRNAME/programs" "$@" 3>&-) || status=$?
    [ $status -ne 77 ] || skip "$OLD_BIN"
    [ $status -eq 0 ]
    NEW_BIN=$KV_BIN
    KV_BIN=$OLD_BIN PATH=$OLD_BIN:$PATH
}
