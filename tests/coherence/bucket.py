"""A server whose bucket is slow and fails (tests/lib/faulty_bucket.py).

A small file never moves to the bucket, so the files in HELD start with padding, which the workers skip. These files are
cold at the start of each round. The workers write them rarely enough that most uploads complete. A read of them may
fail with EIO, but no other call may.

The large files of the rounds on records start cold too. Their fetches are slow but never fail, because a failed read of a
mapping would kill the worker.
"""
from harness import CALL_TIMEOUT_S, PASSWORD, Harness
from model import HELD, UNKNOWN, key_in
from faulty_bucket import COLD_BYTES, FAULTS, FaultyBucket  # harness has extended sys.path
from raw_client import RawClient


def is_failed_cold_read(call):
    """In a run with faults, the workers record EIO as UNKNOWN."""
    return call.what == "read" and call.path[0] in HELD and call.error in ("EIO", UNKNOWN)


class BucketHarness(Harness):
    held_padding = b"padding\n" * (COLD_BYTES // 8)

    def __init__(self, options):
        super().__init__(options.mounts, options.lease, "link" in options.faults)
        self.bucket = FaultyBucket(self.workdir, self.connect)
        self.bucket.set_faults("slow", "failing")
        self.node_prefix, self.round_name, self.failed_reads = self.bucket.command_prefix, None, 0

    def users_option(self):
        """The harness appends the result to the node's command line."""
        return self.bucket.server_options

    def connect(self):
        client = RawClient(f"kv://{self.nodes[0].address}", CALL_TIMEOUT_S)
        client.call("hello", {"password": PASSWORD})
        return client

    def create_round(self, name):
        super().create_round(name)
        if self.round_name:
            self.bucket.call("del", *(key_in(self.round_name, (held,)) for held in HELD))
        self.round_name = name
        self.bucket.await_cold()
        self.bucket.set_faults(*FAULTS)

    def without_failed_reads(self, calls):
        kept = [call for call in calls if not is_failed_cold_read(call)]
        self.failed_reads += len(calls) - len(kept)
        return kept
