"""Conformance cases for permissions, modes and owners: umask, sticky bit, set-user-ID, set-group-ID, chown."""
import os
import stat
import struct
import sys

from differential import (ALICE, as_user, BOB, call, checked, libc, main, try_open, quiet, read, show, format_stat,
                          TEAM, touch, USER_PREFIX, make_device, IS_ROOT)

KINDS = {"file": lambda path: touch(path), "dir": os.mkdir, "fifo": os.mkfifo,
         "socket": lambda path: os.mknod(path, stat.S_IFSOCK | 0o666),
         "char": lambda path: make_device(path, stat.S_IFCHR | 0o666, 1, 3)}


def masks():
    """The umask is applied to the requested mode."""
    for mask in (0, 0o022, 0o077, 0o777, 0o137):
        os.umask(mask)
        for mode in (0, 0o644, 0o777, 0o1777, 0o4755, 0o2755, 0o6777, 0o7777):
            name = f"{mask:o}-{mode:o}"
            call(f"file {name}", try_open, f"f-{name}", os.O_CREAT | os.O_RDWR | os.O_EXCL, mode)
            show(f"f-{name}")
            os.mkdir(f"d-{name}", mode)
            show(f"d-{name}")
            os.mknod(f"n-{name}", stat.S_IFIFO | mode)
            show(f"n-{name}")
            os.symlink("x", f"l-{name}")
            show(f"l-{name}")
            os.chmod(f"f-{name}", mode)
            show(f"f-{name}")


def setgid_directories():
    """Files created in a set-group-ID directory by root, by a member of its group and by a non-member."""
    os.mkdir("plain", 0o777)
    os.chmod("plain", 0o777)
    os.mkdir("team")
    os.chown("team", -1, TEAM)
    os.chmod("team", 0o2777)

    def make(who):
        for parent in ("plain", "team"):
            for kind, maker in KINDS.items():
                if kind == "char" and os.getuid():
                    continue
                path = f"{parent}/{who}-{kind}"
                call(path, maker, path)
                show(path)
            path = f"{parent}/{who}-sgid"
            call(path, try_open, path, os.O_CREAT | os.O_WRONLY, 0o2775)
            show(path)
            call(f"{path} chmod", os.chmod, path, 0o6775)
            show(path)
            call(f"{path} dir", os.mkdir, path + "-dir", 0o2770)
            show(path + "-dir")
            os.symlink("x", path + "-link")
            show(path + "-link")
    make("root")
    as_user(ALICE, ALICE, lambda: make("alice"), [TEAM])
    as_user(BOB, BOB, lambda: make("bob"))


def setid():
    """A write, a truncate or a change of owner clears set-user-ID and set-group-ID."""
    modes = (0o6777, 0o6711, 0o4777, 0o2777, 0o2767, 0o6766, 0o7777)

    def write(path):
        descriptor = os.open(path, os.O_WRONLY)
        os.write(descriptor, b"x")
        os.close(descriptor)

    def write_nothing(path):
        descriptor = os.open(path, os.O_WRONLY)
        os.write(descriptor, b"")
        os.close(descriptor)

    def ftruncate(path):
        descriptor = os.open(path, os.O_WRONLY)
        os.ftruncate(descriptor, 1)
        os.close(descriptor)
    actions = {"write": write, "write nothing": write_nothing, "ftruncate": ftruncate,
               "truncate": lambda path: os.truncate(path, 2),
               "truncate to the same": lambda path: os.truncate(path, os.stat(path).st_size),
               "open and truncate": lambda path: try_open(path, os.O_WRONLY | os.O_TRUNC),
               "chown to oneself": lambda path: os.chown(path, os.getuid(), -1),
               "chgrp": lambda path: os.chown(path, -1, TEAM), "chown nothing": lambda path: os.chown(path, -1, -1),
               "chmod": lambda path: os.chmod(path, 0o6755), "utime": lambda path: os.utime(path),
               "read": read, "link": lambda path: os.link(path, path + "-2"),
               "rename": lambda path: (os.rename(path, path + "-2"), os.rename(path + "-2", path)),
               "setxattr": lambda path: os.setxattr(path, USER_PREFIX + "x", b"v")}
    os.mkdir("d", 0o777)
    os.chmod("d", 0o777)
    owners = {"root's": (0, 0), "alice's": (ALICE, ALICE), "alice's for the team": (ALICE, TEAM),
              "alice's for a stranger": (ALICE, BOB), "root's for alice": (0, ALICE)}
    for who, enter in (("root", lambda function: function()),
                       ("alice", lambda function: as_user(ALICE, ALICE, function, [TEAM]))):
        for whose, (uid, gid) in owners.items() if IS_ROOT else [("alice's", (ALICE, TEAM))]:
            for action, function in actions.items():
                if action == "chown nothing" and who == "alice" and uid != ALICE:
                    continue  # see LIMITS in kvfs(8)
                paths = {mode: f"d/{who}-{whose}-{action}-{mode:o}" for mode in modes}
                for mode, path in paths.items():
                    touch(path, b"content")
                    os.chown(path, uid, gid)
                    os.chmod(path, mode)
                    os.stat(path)
                enter(lambda: [call(f"{action} by {who}, {whose} {mode:o}", quiet, function, path)
                               for mode, path in paths.items()])
                for mode, path in paths.items():
                    show(path, f"  then {mode:o}")
                    os.unlink(path)
    for kind, maker in KINDS.items():
        for mode in (0o6777, 0o2767, 0o4644):
            maker(f"{kind}-{mode:o}")
            os.chmod(f"{kind}-{mode:o}", mode)
            call(f"chown {kind} {mode:o}", os.chown, f"{kind}-{mode:o}", ALICE, TEAM)
            show(f"{kind}-{mode:o}")
            as_user(ALICE, ALICE, lambda: call("  chgrp", os.chown, f"{kind}-{mode:o}", -1, ALICE), [TEAM])
            show(f"{kind}-{mode:o}")


def limit_capabilities(capabilities):
    """Drops all capabilities(7) except these, which are given as numbers."""
    bits = sum(1 << one for one in capabilities)
    checked(libc.capset(struct.pack("Ii", 0x20080522, 0), struct.pack("6I", bits, bits, 0, 0, 0, 0)))


def capable():
    """Capabilities decide, not the uid: root may lack them, and another user may have them."""
    CAP_DAC_OVERRIDE, CAP_FSETID, CAP_SYS_ADMIN = 1, 4, 21
    entries = ((1, 7, -1), (2, 7, BOB), (4, 7, -1), (16, 7, -1), (32, 5, -1))
    acl = struct.pack("I", 2) + b"".join(struct.pack("HHi", *entry) for entry in entries)
    actions = {"write": lambda path: os.write(os.open(path, os.O_WRONLY), b"x"), "truncate": lambda path: os.truncate(path, 1),
               "fallocate": lambda path: os.posix_fallocate(os.open(path, os.O_WRONLY), 0, 100),
               "set an ACL": lambda path: os.setxattr(path, "system.posix_acl_access", acl)}
    libc.prctl(8, 1, 0, 0, 0)  # PR_SET_KEEPCAPS
    for uid, capabilities in ((0, ()), (0, (CAP_FSETID,)), (0, (CAP_SYS_ADMIN,)), (ALICE, (CAP_FSETID, CAP_DAC_OVERRIDE)),
                              (ALICE, (CAP_SYS_ADMIN,))):
        for gid in (uid, TEAM):
            for mode in (0o6777, 0o2767):
                for action in actions:
                    touch(action, b"content")
                    os.setxattr(action, "trusted.x", b"v")
                    os.chown(action, uid, gid)
                    os.chmod(action, mode)
                    os.stat(action)

                def attempts():
                    limit_capabilities(capabilities)
                    for action, function in actions.items():
                        call(f"{action} by {uid} with {capabilities}, {gid} {mode:o}", quiet, function, action)
                    call("  sees", os.listxattr, "write")
                as_user(uid, uid, attempts)
                for action in actions:
                    show(action, f"  then {action}")
                    os.unlink(action)


def as_root_of_namespace(first, count, function):
    """Runs the function as root of a user namespace that maps `count` ids from `first` to 0 and up, like a
    container."""
    sys.stdout.flush()
    alone, mapped = os.pipe(), os.pipe()
    child = os.fork()
    if child == 0:
        status = 1
        try:
            checked(libc.unshare(0x10000000))  # CLONE_NEWUSER
            os.write(alone[1], b"x")
            os.read(mapped[0], 1)
            as_user(0, 0, function)
            status = 0
        finally:
            os._exit(status)
    os.read(alone[0], 1)
    for ids in "uid_map", "gid_map":
        with open(f"/proc/{child}/{ids}", "w", encoding="ascii") as file:
            file.write(f"0 {first} {count}")
    os.write(mapped[1], b"x")
    assert os.waitpid(child, 0)[1] == 0, "the child failed"


def user_namespace():
    """Root in a container is privileged only for files that belong to the container's users."""
    acl = struct.pack("I", 2) + b"".join(struct.pack("HHi", *entry) for entry in
                                         ((1, 7, -1), (2, 7, 5), (4, 7, -1), (16, 7, -1), (32, 5, -1)))
    name = "system.posix_acl_access"
    actions = {"chmod": lambda path: os.chmod(path, 0o640), "chmod setgid": lambda path: os.chmod(path, 0o2750),
               "chown": lambda path: os.chown(path, 7, -1), "chgrp": lambda path: os.chown(path, -1, 7),
               "chown to root": lambda path: os.chown(path, 0, 0), "utime": lambda path: os.utime(path, (1, 1)),
               "set an ACL": lambda path: os.setxattr(path, name, acl), "drop the ACL": lambda path: os.removexattr(path, name),
               "write": lambda path: os.write(os.open(path, os.O_WRONLY), b"x"), "truncate": lambda path: os.truncate(path, 1)}
    for first, count in ((100000, 65536), (0, 1)):
        for uid, gid in ((100033, 100033), (100000, 100033), (100033, 0), (ALICE, 100033), (0, 0), (ALICE, ALICE)):
            for action in actions:
                touch(action, b"content")
                os.setxattr(action, "trusted.x", b"v")
                os.chown(action, uid, gid)
                os.chmod(action, 0o4767 if action == "drop the ACL" else 0o6767)  # tmpfs would clear S_ISGID here

            def attempts():
                for action, function in actions.items():
                    call(f"{action} by {first}, {uid}:{gid}", quiet, function, action)
                call("  sees", os.listxattr, "write")
            as_root_of_namespace(first, count, attempts)
            for action in actions:
                show(action, f"  then {action}")
                os.unlink(action)


def owners():
    """The rules of chown(2) and chmod(2) for unprivileged users."""
    for kind, maker in KINDS.items():
        maker(kind)
        os.chown(kind, ALICE, ALICE)
        os.chmod(kind, 0o644)

        def attempts():
            for uid, gid in ((-1, -1), (ALICE, -1), (BOB, -1), (0, -1), (-1, ALICE), (-1, TEAM), (-1, BOB), (-1, 0),
                             (ALICE, TEAM), (BOB, TEAM)):
                call(f"{kind} chown {uid}:{gid}", os.chown, kind, uid, gid)
                show(kind)
            for mode in (0o600, 0o777, 0o1777, 0o2777, 0o4777, 0):
                call(f"{kind} chmod {mode:o}", os.chmod, kind, mode)
                show(kind)
            call(f"{kind} utime", os.utime, kind, (1, 1))
            call(f"{kind} utime now", os.utime, kind)
        as_user(ALICE, ALICE, attempts, [TEAM])
        os.chown(kind, ALICE, ALICE)
        as_user(BOB, BOB, attempts, [TEAM])
    os.symlink("file", "link")
    os.lchown("link", ALICE, TEAM)
    show("link")
    show("file")
    as_user(BOB, BOB, lambda: call("lchown another's", os.lchown, "link", BOB, -1))
    as_user(ALICE, ALICE, lambda: call("lchown one's own", os.lchown, "link", -1, ALICE))
    show("link")
    os.chown("file", 4294967294, 4294967294)
    show("file")


def many_groups():
    """S_ISGID is preserved for a member of the file's group, even if it is the last of 500 supplementary groups."""
    groups = list(range(70000, 70500))
    acl = struct.pack("I", 2) + b"".join(struct.pack("HHi", *entry) for entry in
                                         ((1, 7, -1), (2, 7, BOB), (4, 7, -1), (16, 7, -1), (32, 5, -1)))

    def attempts():
        call("set an ACL", os.setxattr, "file", "system.posix_acl_access", acl)
        show("file")
        os.chmod("file", 0o2744)
        call("write", lambda: os.write(os.open("file", os.O_WRONLY), b"x"))
        show("file")
    for group in (groups[0], groups[-1], groups[-1] + 1):
        touch("file")
        os.chown("file", ALICE, group)
        os.chmod("file", 0o2775)
        as_user(ALICE, ALICE, attempts, groups)
        os.unlink("file")


def sticky():
    """In a sticky directory, only the file's owner, the directory's owner or root may remove or rename an entry."""
    for mode in (0o777, 0o1777):
        for whose in (0, ALICE, BOB):
            for owner in (ALICE, BOB):
                parent = f"{mode:o}-{whose}-{owner}"
                os.mkdir(parent)
                os.mkdir(parent + "-from")
                for name in ("file", "file2", "file3", "dir", "full"):
                    (os.mkdir if name in ("dir", "full") else touch)(f"{parent}/{name}")
                    os.chown(f"{parent}/{name}", owner, owner)
                for path in (parent, parent + "-from"):
                    os.chown(path, whose, whose)
                    os.chmod(path, mode)

                def attempts():
                    call(f"{parent} unlink", os.unlink, f"{parent}/file")
                    call(f"{parent} rmdir", os.rmdir, f"{parent}/dir")
                    call(f"{parent} rename", os.rename, f"{parent}/file2", f"{parent}/renamed")
                    call(f"{parent} create", touch, f"{parent}/new")
                    call(f"{parent} rename over", os.rename, f"{parent}/new", f"{parent}/file3")
                    call(f"{parent} move a directory", os.rename, f"{parent}/full", f"{parent}-from/full")
                    call(f"{parent} link", os.link, f"{parent}/file3", f"{parent}/linked")
                    call(f"{parent} list", lambda: sorted(os.listdir(parent)))
                as_user(ALICE, ALICE, attempts)


def access():
    """EACCES and EPERM for each user class, each combination of permission bits and each call."""
    os.chmod(".", 0o777)
    for bits in range(8):
        for shift, (uid, gid, groups) in ((6, (ALICE, ALICE, [])), (3, (BOB, TEAM, [])), (3, (BOB, BOB, [TEAM])),
                                          (0, (BOB, BOB, []))):
            label = f"{bits << shift:03o} {uid}:{gid} {groups}"
            os.mkdir("d")
            touch("d/file", b"content")
            os.mkdir("d/dir")
            os.symlink("file", "d/link")
            for path in ("d/file", "d/dir", "d"):
                os.chown(path, ALICE, TEAM)
                os.chmod(path, bits << shift)

            def attempts():
                log = lambda what, *rest: call(f"{label} {what}", *rest)
                log("list", lambda: sorted(os.listdir("d")))
                log("stat", lambda: format_stat(os.stat("d/file")))
                log("readlink", os.readlink, "d/link")
                log("missing", os.stat, "d/missing")
                log("create", try_open, "d/new", os.O_CREAT | os.O_WRONLY)
                log("mkdir", os.mkdir, "d/newdir")
                log("symlink", os.symlink, "x", "d/newlink")
                log("mkfifo", os.mkfifo, "d/newfifo")
                log("device", os.mknod, "d/newdev", stat.S_IFCHR | 0o666, 259)
                log("link", os.link, "d/file", "d/hard")
                log("rename", os.rename, "d/file", "d/renamed")
                log("rename back", os.rename, "d/renamed", "d/file")
                log("read", try_open, "d/file", os.O_RDONLY)
                log("write", try_open, "d/file", os.O_WRONLY)
                log("both", try_open, "d/file", os.O_RDWR)
                log("truncate", os.truncate, "d/file", 3)
                log("utime", os.utime, "d/file", (1, 1))
                log("utime now", os.utime, "d/file")
                log("execute", lambda: os.access("d/file", os.X_OK))
                log("access", lambda: [os.access("d/file", way) for way in (0, 1, 2, 4, 7)])
                log("chdir", lambda: os.close(os.open("d/dir", os.O_PATH)))
                log("getxattr", os.getxattr, "d/file", USER_PREFIX + "x")
                log("setxattr", os.setxattr, "d/file", USER_PREFIX + "x", b"v")
                log("unlink", os.unlink, "d/link")
                log("rmdir", os.rmdir, "d/dir")
            as_user(uid, gid, attempts, groups)
            os.chmod("d", 0o700)
            for name in os.listdir("d"):
                (os.rmdir if os.path.isdir(f"d/{name}") else os.unlink)(f"d/{name}")
            os.rmdir("d")


if __name__ == "__main__":
    main(globals())
