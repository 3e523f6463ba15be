"""What both implementations of the registers promise (sentinel/registers.h), asked of real sentinels.

    registers.py builtin|etcd FOLDER HOST=PROCESS...

registers.bats makes the hosts and their disks. KV_TEST_SEED repeats the choice of faults, though not their timing.
KV_REGISTERS_SECONDS adds so many seconds of faults at random, also several at once.
"""
import collections
import contextlib
import os
import random
import sys
import threading
import time

from linearizable import EMPTY, Call, Value, check
from registers_rig import FAILURES, PORT, SENTINELS, WATCHED, Link, Refused, Rig, pack, wait_for

NAMES = ["one", "two", "three"]
CLIENTS_PER_SENTINEL = 2
SWAPS_PER_FAULT = 10  # so many must succeed while a minority is in trouble
FAULT_S = 0.7  # a fault lasts at least so long, which is enough for etcd to elect another leader
NEVER = 1 << 50  # no version is so high


def get(host, name):
    return wait_for(f"{host} to read {name}", lambda: Link(host).get(name))


def swap(host, name, expected, value):
    return wait_for(f"{host} to swap {name}", lambda: Link(host).swap(name, expected, value))


def wait_until_well(rig):
    """Each sentinel lists exactly the members, and finds nothing wrong with itself."""
    def is_well(host):
        rows = Link(host).call("sentinels")
        if ({row["address"] for row in rows} != {f"{member}:{PORT}" for member in rig.sentinels}
                or [row["note"] for row in rows if row["state"] == "this"] != [""]):
            raise Refused(rows)
        return True
    for host in rig.sentinels:
        wait_for(f"{host} to be well", lambda: is_well(host))


# --- without load ---

def empty_register_has_version_0(rig):
    assert all(get(host, "new") == EMPTY for host in rig.sentinels)
    assert swap("s1", "new", 3, Value(4, 1, b"x")) == EMPTY
    nothing = Value(7, 2, b"")
    assert swap("s2", "new", 0, nothing) == nothing
    assert swap("s3", "new", 0, Value(9, 3, b"late")) == nothing


def value_of_1_mib_is_kept(rig):
    value = Value(2**64 - 1, 2**64 - 1, os.urandom(1 << 20))
    began = time.monotonic()
    assert swap("s1", "large", 0, value) == value
    swapped = time.monotonic()
    assert all(get(host, "large") == value for host in rig.sentinels)
    print(f"1 MiB: swap {(swapped - began) * 1000:.0f} ms, get {(time.monotonic() - swapped) / 3 * 1000:.0f} ms")
    with contextlib.suppress(Refused):
        Link("s1").swap("larger", 0, Value(1, 1, bytes((1 << 20) + 1)))
    assert get("s1", "larger") == EMPTY


def changes_are_hinted(rig):
    """Without hints a sentinel reads a roster every 5 s, so that these rounds would take 25 s."""
    began = time.monotonic()
    for epoch in range(1, 7):
        members = 1, 1, 1, 1, b"127.0.0.1:7400"
        roster = pack(1, 77, epoch, epoch, 1, *members)
        swap(rig.sentinels[epoch % 3], WATCHED, epoch - 1, Value(epoch, epoch, roster))
        for host in rig.sentinels:
            wait_for(f"{host} to know epoch {epoch}", lambda: Link(host).call("shards")[0]["epoch"] == epoch)
    assert time.monotonic() - began < 12, "the sentinels were not told of changes"


def error_names_the_missing_majority(rig):
    missing = rig.keepers[1:]
    before = swap("s1", "kept", 0, Value(1, 1, b"kept"))
    with rig.killed(*missing):
        for call in lambda link: link.get("kept"), lambda link: link.swap("other", 0, before):
            try:
                raise AssertionError(f"a minority has answered {call(Link('s1', patience_s=5))}")
            except Refused as refusal:
                text = str(refusal)
            assert all(f"{host}:" in text for host in missing) and "start" in text.lower(), text
    print(f"without a majority: {text}")
    assert all(get(host, "kept") == before for host in rig.sentinels)


def calm(rig):
    empty_register_has_version_0(rig)
    value_of_1_mib_is_kept(rig)
    changes_are_hinted(rig)
    error_names_the_missing_majority(rig)


# --- under load ---

class Client(threading.Thread):
    """Gets and swaps at random through one sentinel, be that a member or not, and records each call."""

    def __init__(self, host, seed, history):
        super().__init__(daemon=True)
        self.link, self.chance, self.history = Link(host, patience_s=1.5), random.Random(seed), history
        self.versions = collections.Counter()
        self.swaps, self.stopping = 0, False

    def call(self, name, expected=None, value=None):
        start, answer = time.monotonic(), None
        with contextlib.suppress(*FAILURES):
            answer = self.link.swap(name, expected, value) if value else self.link.get(name)
        self.history[name].append(Call(start, time.monotonic(), answer, expected, value, self.link.host))
        if answer:
            self.versions[name] = answer.version
            self.swaps += answer == value
        # The pause leaves processor time to other tests.
        time.sleep(self.chance.uniform(0, 0.02) if answer else 0.05)
        return answer

    def run(self):
        chance = self.chance
        while not self.stopping:
            name = chance.choice(NAMES)
            if chance.random() < 0.7:
                self.call(name)
            expected = NEVER if chance.random() < 0.05 else self.versions[name]
            value = Value(expected + chance.choice([1, 1, 1, 5]), chance.getrandbits(64), chance.randbytes(chance.randrange(9)))
            if not self.call(name, expected, value) and chance.random() < 0.5:
                self.call(name, expected, value)


class Storm:
    def __init__(self, rig, seed):
        self.rig, self.chance = rig, random.Random(seed)
        self.history = {name: [] for name in NAMES}
        self.clients = [Client(host, self.chance.random(), self.history) for host in SENTINELS * CLIENTS_PER_SENTINEL]
        self.faults = [rig.killed, rig.paused, rig.cut_off, rig.deaf, rig.mute, rig.full]
        self.counts, self.longest_wait_s = collections.Counter(), 0

    def note(self, what, *hosts):
        self.counts[what] += 1
        print(f"{time.monotonic():.3f} {what}", *hosts, file=sys.stderr, flush=True)

    def fault(self, kind, *hosts):
        self.note(kind.__name__, *hosts)
        return kind(*hosts)

    def wait_for_swaps(self, hosts=SENTINELS, count=SWAPS_PER_FAULT):
        def swaps():
            return sum(client.swaps for client in self.clients if client.link.host in hosts)
        began, goal = time.monotonic(), swaps() + count
        wait_for(f"{count} swaps through {hosts}", lambda: swaps() >= goal)
        self.longest_wait_s = max(self.longest_wait_s, time.monotonic() - began)

    def one_fault(self, kind, among):
        with self.fault(kind, self.chance.choice(among)):
            began = time.monotonic()
            self.wait_for_swaps()
            time.sleep(max(0, began + FAULT_S - time.monotonic()))

    def two_faults(self):
        """No swap need succeed meanwhile."""
        with contextlib.ExitStack() as faults:
            for host in self.chance.sample(self.rig.keepers, 2):
                faults.enter_context(self.fault(self.chance.choice(self.faults), host))
                time.sleep(self.chance.uniform(0, 2 * FAULT_S))
        self.wait_for_swaps()

    def kill_all(self):
        self.note("all killed")
        with self.rig.killed(*self.rig.processes):
            pass
        self.wait_for_swaps()

    def change(self, operation, host, disturbed):
        """If `disturbed`, the first attempt meets a fault. The change is repeated until it is done."""
        others = [other for other in self.rig.sentinels if other != host]

        def attempt():
            link = Link(self.chance.choice(others), patience_s=35)
            try:
                return link.call(operation, f"{host}:{PORT}")
            except Refused:  # an earlier attempt may have removed it
                if operation == "dismiss" and f"{host}:{PORT}" not in [row["address"] for row in link.call("sentinels")]:
                    return True
                raise

        def first_attempt():
            with contextlib.suppress(*FAILURES):
                attempt()

        self.note(operation, host)
        if disturbed:
            first = threading.Timer(self.chance.uniform(0, 0.02), first_attempt)
            first.start()
            time.sleep(self.chance.uniform(0, 0.05))
            with self.fault(self.chance.choice(self.faults), self.chance.choice(self.rig.keepers)):
                time.sleep(FAULT_S)
            first.join()
        wait_for(f"{operation} {host}", attempt)

    def replace_lost_disk(self, disturbed=False):
        host = self.chance.choice(self.rig.sentinels)
        self.note("disk lost", host)
        with self.rig.killed(host):
            self.rig.wipe(host)
        self.rig.wait_until_listening(host)
        self.wait_for_swaps()
        self.change("enroll", host, disturbed)
        wait_until_well(self.rig)

    def add_and_remove(self, disturbed=False):
        rig = self.rig
        new, old = rig.spare, self.chance.choice(rig.sentinels)
        rig.start(new)
        rig.wait_until_listening(new)
        self.change("enroll", new, disturbed)
        rig.sentinels.append(new)
        self.wait_for_swaps([new], 3)
        self.change("dismiss", old, disturbed)
        rig.sentinels.remove(old)
        wait_until_well(rig)  # meanwhile `old` is still asked
        rig.kill(old)
        rig.wipe(old)
        rig.spare = old

    def run(self, seconds):
        rig, chance = self.rig, self.chance
        for client in self.clients:
            client.start()
        # The changes come first, so that the faults show whether the new members count.
        self.replace_lost_disk()
        self.add_and_remove()
        for kind in chance.sample(self.faults, len(self.faults)):
            self.one_fault(kind, rig.keepers)
        if rig.on_etcd:
            self.one_fault(chance.choice([rig.killed, rig.paused]), rig.sentinels)
        self.kill_all()
        end = time.monotonic() + seconds
        steps = [lambda: self.one_fault(chance.choice(self.faults), rig.keepers)] * 4 + [self.two_faults] * 3 + [
            lambda: self.one_fault(chance.choice([rig.killed, rig.paused, rig.deaf, rig.mute]), rig.sentinels),
            lambda: self.replace_lost_disk(chance.random() < 0.7), lambda: self.add_and_remove(chance.random() < 0.7),
            self.kill_all]
        while time.monotonic() < end:
            chance.choice(steps)()
        for host in rig.sentinels:
            self.wait_for_swaps([host], 3)
        wait_until_well(rig)

    def judge(self):
        for client in self.clients:
            client.stopping = True
        for client in self.clients:
            client.join()
        swaps = sum(check(calls) for calls in self.history.values())
        calls = sum(self.history.values(), [])
        times = sorted(call.end - call.start for call in calls if call.answer) or [0]
        print(f"linearizable: {len(calls)} calls, {sum(not call.answer for call in calls)} without an answer, {swaps} swaps; "
              f"median {times[len(times) // 2] * 1000:.1f} ms, 99% {times[len(times) * 99 // 100] * 1000:.0f} ms; "
              f"longest wait for swaps {self.longest_wait_s:.1f} s")
        print(", ".join(f"{what} {count}" for what, count in sorted(self.counts.items())))
        if self.rig.on_etcd:
            print(f"etcd ended on a full disk {self.rig.deaths_of_full_disks} times")


def faults(rig):
    seed = int(os.environ.get("KV_TEST_SEED") or random.randrange(1 << 32))
    print(f"KV_TEST_SEED={seed}", flush=True)
    storm = Storm(rig, seed)
    try:
        storm.run(float(os.environ.get("KV_REGISTERS_SECONDS") or 0))
    finally:
        storm.judge()


def main():
    implementation, folder, *hosts = sys.argv[1:]
    with Rig(implementation == "etcd", folder, dict(host.split("=") for host in hosts)) as rig:
        for host in rig.sentinels:
            rig.wait_until_listening(host)
        for host in rig.sentinels:
            get(host, NAMES[0])
        calm(rig)
        faults(rig)


main()
