#!/usr/bin/env bats
# Compares the mount with a local file system. Each conform_*.py makes the same system calls on both and prints the
# results, which must be identical. Known differences are skipped; LIMITS in kvfs(8) lists them. shared_mount.bash
# selects the type of mount.

load ../../lib/common
load ../../lib/shared_mount

setup_file() {
    if [ "$EUID" -eq 0 ]; then start_shared_mount_and_tmpfs; else start_shared_mount_beside_shm; fi
}

# compare_case PROGRAM CASE...: runs the cases on both file systems in parallel and compares the output.
compare_case() {
    local status=0
    run_case "$LOCAL" "$@" >"$T/last.out.local" 2>&1 &
    run_case "$M" "$@" >"$T/last.out.mnt" 2>&1 || status=$?
    wait $! || status=$?
    # A case that crashes in the same way on both sides has equal output. A child's crash shows only as a traceback.
    if grep -A 20 Traceback "$T"/last.out.{local,mnt} || [ "$status" -ne 0 ]; then
        echo "the case crashed or timed out (status $status)"
        return 1
    fi
    [ -s "$T/last.out.local" ]
    "${COMPARE:-diff}" "$T/last.out.local" "$T/last.out.mnt"
}

# diff_privileges LOCAL MOUNT: like diff, but permits in a sidecar what "Hidden processes" in filesystem.md has: the
# mount may clear more set-ID bits, and lists trusted.* by uid.
diff_privileges() {
    if [[ ,${KV_SETTING:-}, != *,sidecar,* ]]; then
        diff "$@"
        return
    fi
    paste "$@" | awk -F '\t' '
        $1 == $2 || /^  sees: / { next }
        { at = match($1, /[0-7][0-7][0-7][0-7] links/); wanted = substr($1, at, 1); found = substr($2, at, 1) }
        at && (wanted found) ~ /^(20|60)$/ && $2 == substr($1, 1, at - 1) found substr($1, at + 1) { next }
        { print; differs = 1 }
        END { exit differs }'
}

run_case() {
    PYTHONDONTWRITEBYTECODE=1 timeout 400 /usr/bin/python3 -S "$BATS_TEST_DIRNAME/conform_$2.py" "$1" "${@:3}" 3>&-
}

@test "each call returns the correct error for each invalid path" { compare_case names wrong_paths; }

@test "each call returns the correct error for each file type" { compare_case names wrong_kinds; }

@test "symbolic links are followed 40 levels deep and hold 4095 bytes" { compare_case names chains; }

@test "link counts are correct for files, directories and unlinked inodes" { compare_case names links; }

@test "rename behaves correctly for each pair of file types and each flag" { compare_case names renames; }

@test "rename handles its own subtree, dot entries and hard links of the same file" { compare_case names renames_odd; }

@test "fifos, sockets and devices can be created and used" { compare_case names special_files; }

@test "an O_TMPFILE file can be linked into a directory" { compare_case names tmpfiles; }

@test "the umask applies to new files of each type" { compare_case modes masks; }

@test "a new file in a set-group-ID directory inherits the directory's group" { compare_case modes setgid_directories; }

@test "write, truncate and chown clear set-user-ID and set-group-ID" {
    COMPARE=diff_privileges compare_case modes setid
}

@test "another user clears set-ID bits by writing, but not by a chown that changes nothing" {
    local change group left mode
    needs_root "to switch users"
    cd "$M"
    # Columns: group, initial mode, expected mode, and the call made by another user, who is in group 60100.
    while read -r group mode left change; do
        rm -f file
        echo content >file
        chgrp "$group" file
        exec 5<>file
        chmod "$mode" file
        stat file
        setpriv --reuid=60001 --regid=60001 --groups=60100 /usr/bin/python3 -c "import os
$([ "$change" = write ] && echo 'os.write(5, b"x")' || echo 'os.chown("file", -1, -1)')"
        exec 5<&-
        [ "$(stat -c %a file)" = "$left" ] || { stat -c "$change: %a, not $left" file; return 1; }
    done <<'CASES'
60100 6755 6755 chown
60100 6755 755 write
60100 6777 6777 chown
60100 2600 2600 write
60200 2600 600 write
CASES
}

@test "capabilities decide privileges, not uid 0" {
    needs_root "to set capabilities"
    COMPARE=diff_privileges compare_case modes capable
}

@test "root in a container is privileged for the files of the container's users" {
    needs_root "to map other users"
    unshare --user true || skip "user namespaces are forbidden here"
    COMPARE=diff_privileges compare_case modes user_namespace
}

@test "unprivileged users change owners and modes only as chown(2) and chmod(2) allow" {
    needs_root "to switch users"
    compare_case modes owners
}

@test "group membership is recognized for a user with hundreds of groups" {
    needs_root "to switch users"
    compare_case modes many_groups
}

@test "only owners can remove entries from a sticky directory" {
    needs_root "to switch users"
    compare_case modes sticky
}

@test "permission bits allow or deny each call" {
    needs_root "to switch users"
    compare_case modes access
}

@test "each call updates exactly the timestamps that it should" { compare_case times updates; }

@test "timestamps keep nanoseconds, before 1970 and after 2038" { compare_case times precision; }

@test "setting timestamps requires the correct permissions" { compare_case times permitted; }

@test "the creation time is reported and never changes" {
    printf '6.6\n%s\n' "$(uname -r)" | sort -CV || skip "FUSE reports no creation time before Linux 6.6"
    compare_case times creation_time
}

@test "extended attributes behave correctly for each namespace, file type and user" { compare_case xattrs plain; }

@test "extended attributes behave correctly for all value and buffer sizes" { compare_case xattrs sizes; }

@test "the mode and the access ACL stay consistent" { compare_case xattrs acls; }

@test "a new file inherits the default ACL and ignores the umask" { compare_case xattrs inherited; }

@test "ACLs are enforced" {
    needs_root "to switch users"
    compare_case xattrs enforced
}

@test "a listing includes dot entries, inode numbers and file types" { compare_case dirs shapes; }

@test "a directory position stays valid while entries are created and removed" {
    # The case checks its own results, because tmpfs has no stable positions before Linux 6.6.
    run_case "$M" dirs positions
}

@test "an unchanged entry is listed exactly once while another process creates and removes others" { compare_case dirs busy; }

@test "removing every listed entry empties the directory" { compare_case dirs emptied; }

@test "paths work up to PATH_MAX" { compare_case dirs deep; }

@test "flock, POSIX and OFD locks exclude processes on the same host" { compare_case dirs locks; }

@test "each flag of open(2) behaves correctly on each type of path" { compare_case files flags; }

@test "a running program cannot be written, and a file open for writing cannot be executed" { compare_case files programs; }

@test "reads and writes handle all offsets, flags, size limits, invalid pointers and pipes" {
    compare_case files vectors size_limit bad_pointers pipes
}

@test "mappings see writes, end at the end of the file and survive an unlink" { compare_case files mappings; }

@test "modifying a file clears its capabilities, set-user-ID and set-group-ID" { compare_case files capabilities; }

@test "lsattr(1) finds no flags, and chattr(1) can clear flags that are not set" { compare_case files no_flags; }

@test "inotify(7) reports each operation, and a working directory can be renamed or removed" { compare_case files inotify working_directory; }

@test "socket permissions and the fs.protected rules are enforced" { compare_case files sockets protected; }

@test ".kvfs describes the mount, is not listed and cannot be modified" {
    local i lines
    [ -z "$(ls -A "$M")" ]
    grep -q '^calls.lookup: [0-9]*$' "$M/.kvfs/stats"
    grep -q '^requests.total: [1-9][0-9]*$' "$M/.kvfs/stats"
    grep -q "^mountpoint: $M\$" "$M/.kvfs/config"
    [ "$(ls "$M/.kvfs")" = $'calls\nconfig\nstats\ntrace\nwatch' ]
    # Each read returns current values, and the length matches stat(2).
    [ "$(sed -n 's/^calls.total: //p' "$M/.kvfs/stats")" -lt "$(sed -n 's/^calls.total: //p' "$M/.kvfs/stats")" ]
    for i in {1..300}; do mapfile -t lines <"$M/.kvfs/config"; done
    cat "$M/.kvfs/config" >"$T/read"
    [ "$(wc -c <"$T/read")" -eq "$(stat -c %s "$M/.kvfs/config")" ]
    cp "$M/.kvfs/config" "$T/copy"
    cmp "$M/.kvfs/config" "$T/copy"
    sync "$M/.kvfs/config" "$M/.kvfs"
    mkdir "$M/dir"
    for i in "rmdir $M/.kvfs" "touch $M/.kvfs/new" "rm -f $M/.kvfs/stats" "mv $M/.kvfs $M/other" "chmod 777 $M/.kvfs" \
        "mv -T $M/dir $M/.kvfs" "ln $M/.kvfs/stats $M/stats"; do
        run $i
        [ "$status" -ne 0 ]
        [[ $output == *"not permitted"* || ($EUID -ne 0 && $output == *"Permission denied"*) ]]
    done
    for i in "set .kvfs v" "set .kvfs/x v" "mkdir .kvfs" "mv dir .kvfs"; do
        run kv $i
        [ "$status" -ne 0 ]
        [[ $output == *"reserved for the mounts' control files"* ]]
    done
    kv set dir/.kvfs v
    [ "$(cat "$M/dir/.kvfs")" = v ]
}
