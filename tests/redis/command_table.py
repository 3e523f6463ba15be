"""Checks every command that a kvfs program lists: it must be implemented, and have the arity and keys of Redis's.

    command_table.py KVFS REFERENCE
"""

import re
import sys

from differential import Connection

NOT_IMPLEMENTED = re.compile(rb"-.*(unknown (sub)?command|no such command)", re.IGNORECASE)
# Redis 7.2 has lowered these arities, and kvfs follows that version.
CHANGED_ARITY = {b"command|getkeys", b"command|getkeysandflags"}


def main():
    ours, theirs = map(Connection, sys.argv[1:])
    names = [name.value for name in ours.call(b"COMMAND", b"LIST").value]
    assert b"ping" in names, names
    faults = []
    for name in names:
        info, reference = (server.call(b"COMMAND", b"INFO", name).value[0].value for server in (ours, theirs))
        for field in (1, 3, 4, 5) if reference and name not in CHANGED_ARITY else ():
            if info[field].raw != reference[field].raw:
                faults.append(f"{name}: field {field} of COMMAND INFO is {info[field].raw}, not {reference[field].raw}")
        if info[9].value and name != b"command":  # a container
            continue
        words = name.split(b"|")
        connection = Connection(sys.argv[1])
        reply = connection.call(*words, *[b"1"] * (abs(int(info[1].value)) - len(words)))
        connection.close()
        if NOT_IMPLEMENTED.match(reply.raw):
            faults.append(f"{name}: {reply.raw}")
    print(*faults, f"{len(names)} commands, {len(faults)} faults", sep="\n")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())
