"""Users for run.py --users. Each has rights for the names of the rounds only, so the root and the directories above a round
are directories on the way, among whose entries are hidden ones. Every second mount and key client may only read."""
import os
import subprocess

from exclusion import FILE
from model import CHANGES

TOPS = 4  # top-level names that the rounds take turns below
ROUNDS = ["r*"] + [f"top{top}/r*" for top in range(TOPS)]
RIGHTS = {
    "writer": [f"write={prefix}" for prefix in ROUNDS + ["spare-*", FILE]],
    "reader": [f"read={prefix}" for prefix in ROUNDS] + [f"write={FILE}"],
}
# A kernel shows the bytes of a write(2) to other processes before it is refused.
NOT_FOR_READERS = ("write", "append")


def user_of(number):
    """Of the mount, or the key client, with this number from 0 on."""
    return "reader" if number % 2 else "writer"


def write_file(kv, path, password):
    for name, rights in RIGHTS.items():
        subprocess.run([kv, "passwd", "-f", path, name, *rights], input=password + "\n", text=True, check=True,
                       stdout=subprocess.DEVNULL)


def hidden_beside(round_name):
    return os.path.join(os.path.dirname(round_name), "hidden-" + os.path.basename(round_name))


def check_listings(mounts, round_name):
    """The round's names have just been made."""
    above, name = os.path.split(round_name)
    for mount in mounts:
        listed = os.listdir(f"{mount.path}/{above}")
        if not any(each.startswith(name) for each in listed) or any(each.startswith("hidden") for each in listed):
            raise SystemExit(f"\nround {round_name}: mount {mount.name} lists {sorted(listed)}")


def without_refused(calls, readers):
    """A reader's changes must all fail. Those that are refused tell nothing of the store; a writer's EACCES stays, and
    nothing explains it."""
    for call in calls:
        if call.who in readers and call.what in CHANGES and call.error is None and call.what != "rename":
            raise SystemExit(f"\n{call.who} may only read, but this has succeeded: {call}")
    # Linux itself answers a rename between two names of one file.
    return [call for call in calls if not (call.who in readers and call.what in CHANGES and call.error in ("EACCES", None))]
