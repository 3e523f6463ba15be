"""The users for run.py --users.

Each user has permissions only for the rounds' names. The root and the directories above a round are therefore
traverse-only, and contain hidden entries. Every second mount and key-value client is read-only.
"""
import os
import subprocess

from exclusion import FILE
from model import MUTATIONS
from records import PREFIX

TOPS = 4  # number of top-level names that the rounds cycle through
ROUNDS = ["r*"] + [f"top{top}/{middle}r*" for top in range(TOPS) for middle in ("", "mid/")]
PERMISSIONS = {
    "writer": [f"write={prefix}" for prefix in ROUNDS + ["spare-*", FILE, PREFIX + "*"]],
    "reader": [f"read={prefix}" for prefix in ROUNDS] + [f"write={key}" for key in (FILE, PREFIX + "*")],
}
# A kernel exposes the bytes of a write(2) to other processes before the store rejects the write.
NOT_FOR_READERS = ("write", "append")


def user_of(number):
    """Returns the user of the mount or key-value client with this zero-based number."""
    return "reader" if number % 2 else "writer"


def write_file(kv, path, password):
    for name, permissions in PERMISSIONS.items():
        subprocess.run([kv, "passwd", "-f", path, name, *permissions], input=password + "\n", text=True, check=True,
                       stdout=subprocess.DEVNULL)


def hidden_sibling(round_name):
    return os.path.join(os.path.dirname(round_name), "hidden-" + os.path.basename(round_name))


def check_listings(mounts, round_name):
    """Checks that each mount lists the newly created round and no hidden entry."""
    above, name = os.path.split(round_name)
    for mount in mounts:
        with mount.expecting_reply():
            listed = os.listdir(f"{mount.path}/{above}")
        if not any(each.startswith(name) for each in listed) or any(each.startswith("hidden") for each in listed):
            raise SystemExit(f"\nround {round_name}: mount {mount.name} lists {sorted(listed)}")


def without_denied(calls, readers):
    """Checks that no mutation by a read-only user succeeded, and returns the calls without those mutations, which
    reveal nothing about the store. A writer's EACCES is kept, so the checker reports it."""
    for call in calls:
        if call.who in readers and call.what in MUTATIONS and call.error is None and call.what != "rename":
            raise SystemExit(f"\n{call.who} may only read, but this has succeeded: {call}")
    # Linux itself completes a rename between two links to one file.
    return [call for call in calls if not (call.who in readers and call.what in MUTATIONS and call.error in ("EACCES", None))]
