#!/usr/bin/env bats
# The mount held against a local file system: each conform_*.py makes the same system calls on both and prints what came
# of them, and the two must print the same. What is left out there on purpose is in kvfs(8), LIMITS. (shared_mount.bash: over
# which mounts.)

load ../../lib/common
load ../../lib/shared_mount

setup_file() { start_shared_mount_and_tmpfs; }

# same PROGRAM CASE...: on both at once.
same() {
    run_case "$LOCAL" "$@" >"$T/last.out.local" 2>&1 &
    run_case "$M" "$@" >"$T/last.out.mnt" 2>&1 || true
    wait $! || true
    # The local one is what is right, so long as it ran to its end.
    ! grep -A 20 '^Traceback' "$T/last.out.local"
    diff "$T/last.out.local" "$T/last.out.mnt"
}

run_case() {
    PYTHONDONTWRITEBYTECODE=1 timeout 100 /usr/bin/python3 -S "$BATS_TEST_DIRNAME/conform_$2.py" "$1" "${@:3}" 3>&-
}

@test "each call gives its error for each wrong path" { same names wrong_paths; }

@test "each call gives its error for each kind of node" { same names wrong_kinds; }

@test "symbolic links are followed 40 deep, and hold 4095 bytes" { same names chains; }

@test "link counts are right for files, directories and what has no name left" { same names links; }

@test "a rename of each kind over each kind, with each flag" { same names renames; }

@test "renames into one's own subtree, of dots, over other names of the same file" { same names renames_odd; }

@test "fifos, sockets and devices of every number are made and carry data" { same names nodes; }

@test "a file made without a name can be given one" { same names unnamed; }

@test "the umask is taken off what is made, of each kind" { same modes masks; }

@test "what is made in a set-group-id directory belongs to its group" { same modes setgid_directories; }

@test "set-user-id and set-group-id go at write, truncate and chown" { same modes setid; }

@test "only who writes a file, or owns it, takes its set-id bits off" {
    local change group left mode
    [ "$(id -u)" -eq 0 ] || skip "needs root, to be another"
    cd "$M"
    # Group and mode, what is left, and what another user has done, who belongs to the group 60100.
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

@test "capabilities count, not who is root" { same modes capable; }

@test "root of a container is root for what belongs to the container's users" { same modes contained; }

@test "who is not root may change owners and modes only as chown(2) and chmod(2) say" { same modes owners; }

@test "who belongs to hundreds of groups belongs to each of them" { same modes many_groups; }

@test "in a sticky directory only owners take names away" { same modes sticky; }

@test "permission bits allow and refuse each call" { same modes access; }

@test "each call moves exactly the times that it must" { same times moved; }

@test "times are kept to the nanosecond, before 1970 and after 2038" { same times kept; }

@test "who may set which times" { same times permitted; }

@test "the time of birth is shown and stays" { same times born; }

@test "extended attributes of each namespace, on each kind of node, for each user" { same xattrs plain; }

@test "extended attributes of all sizes, into buffers of all sizes" { same xattrs sizes; }

@test "mode and access ACL are two views of one thing" { same xattrs acls; }

@test "what is made in a directory with a default ACL inherits it, and no umask" { same xattrs inherited; }

@test "access is as the ACLs say" { same xattrs enforced; }

@test "a listing has dots, inode numbers and kinds" { same dirs shapes; }

@test "a position in a listing stays good while entries come and go" { same dirs positions; }

@test "an entry that stays is listed exactly once while another process makes and removes others" { same dirs busy; }

@test "a directory is emptied while it is listed" { same dirs emptied; }

@test "trees as deep as a path may be long" { same dirs deep; }

@test "locks of processes and of open files hold on this host" { same dirs locks; }

@test "each flag of open(2) at each kind of path, and what each descriptor is good for" { same files flags; }

@test "what runs cannot be written, and what is written cannot run" { same files programs; }

@test "reads and writes at every position, with every flag, past limits, from nowhere, and to pipes" {
    same files vectors limited bad_pointers pipes
}

@test "mappings show what is written, end where the file ends, and outlive its name" { same files mappings; }

@test "capabilities, set-user-id and set-group-id go with each kind of change" { same files capabilities; }

@test "lsattr(1) finds no flags, chattr(1) may take away what is not there" { same files no_flags; }

@test "inotify(7) tells of each change, and a working directory may move and go" { same files watched places; }

@test "sockets, and other people's names in directories that all may write" { same files sockets protected; }

@test ".kvfs tells about the mount, is not listed, and cannot be changed" {
    local i lines
    [ -z "$(ls -A "$M")" ]
    grep -q '^calls.lookup: [0-9]*$' "$M/.kvfs/stats"
    grep -q '^requests.total: [1-9][0-9]*$' "$M/.kvfs/stats"
    grep -q "^mountpoint: $M\$" "$M/.kvfs/config"
    [ "$(ls "$M/.kvfs")" = $'config\nstats\nwatch' ]
    # What is read is fresh, and as long as stat(2) says.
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
        [[ $output == *"not permitted"* ]]
    done
    for i in "set .kvfs v" "set .kvfs/x v" "mkdir .kvfs" "mv dir .kvfs"; do
        run kv $i
        [ "$status" -ne 0 ]
        [[ $output == *"reserved for the mounts' control files"* ]]
    done
    kv set dir/.kvfs v
    [ "$(cat "$M/dir/.kvfs")" = v ]
}
