"""A bucket that is slow and fails (faulty_bucket.c), for a small cache whose files soon become cold and are never evicted.

A server uploads only while half of its memory is used, and it keeps the last 256 KiB that were written. Small files that no
test uses therefore take that half, and a file of COLD_BYTES is uploaded at once, after all that were written before it.
"""
import collections
import contextlib
import glob
import os
import subprocess
import time
from pathlib import Path

MEMORY_BYTES, COLD_BYTES = 8 << 20, 320 << 10
SMALL_FILES_BYTES = MEMORY_BYTES // 2 + COLD_BYTES  # with a margin, because the test's own small files count too
SMALL_BYTES, SMALL_FILES_PER_WRITE = 3000, 50
FAULTS = ("slow", "failing", "failing-reads")
COUNTERS = ("puts", "wasted_puts", "gets", "deletes", "errors", "lost")
TIMEOUT_S = 60


class FaultyBucket:
    def __init__(self, directory, connect):
        """connect() returns a RawClient of the server."""
        self.path, self.control, self.connect = Path(directory, "bucket"), Path(directory, "bucket-faults"), connect
        self.small_files, self.earlier_counts = 0, collections.Counter()  # of the killed servers
        # An upload is wasted if its file changes meanwhile.
        self.required_counts = {"gets": 20, "wasted_puts": 15, "errors": 1}
        self.control.mkdir()
        self.set_faults(*FAULTS)

        library = self.control / "faulty_bucket.so"
        subprocess.run([os.environ.get("KV_TEST_CC", "cc"), "-shared", "-fPIC", "-o", library,
                        Path(__file__).with_suffix(".c")], check=True)
        self.command_prefix = ["env", f"LD_PRELOAD={library}", f"FAULTY_BUCKET={self.control}",
                               f"ASAN_OPTIONS={os.environ.get('ASAN_OPTIONS', '')}:verify_asan_link_order=0"]
        self.server_options = ["--maxmemory", str(MEMORY_BYTES), "--maxmemory-policy", "allkeys-lru",
                               "--bucket", str(self.path), "--max-size", "1gb"]

    def set_faults(self, *faults):
        for fault in FAULTS:
            if fault in faults:
                (self.control / fault).touch()
            else:
                (self.control / fault).unlink(missing_ok=True)

    def call(self, *request):
        client = self.connect()
        with contextlib.closing(client.socket):
            return client.call(*request)

    def info(self):
        return self.call("info", "bucket")["bucket"]

    def wait_until(self, condition, what):
        deadline_s = time.monotonic() + TIMEOUT_S
        while not condition(info := self.info()):
            if time.monotonic() > deadline_s:
                raise SystemExit(f"timed out after {TIMEOUT_S} s: {what}; the bucket has {info}")
            time.sleep(0.01)

    def fill_half(self):
        while (info := self.info())["size_bytes"] - info["object_bytes"] - info["backlog_bytes"] <= SMALL_FILES_BYTES:
            numbers = range(self.small_files, self.small_files + SMALL_FILES_PER_WRITE)
            self.call("mset", *(item for number in numbers for item in (f"small/{number}", b"x" * SMALL_BYTES)))
            self.small_files = numbers.stop

    def await_cold(self):
        """Waits until every file of COLD_BYTES is in the bucket."""
        self.fill_half()
        self.wait_until(lambda info: info["backlog_bytes"] < COLD_BYTES, "the files are not uploaded")

    def force_uploads(self, count):
        """Makes the server upload the files that others are writing. Returns after this many uploads, while more run."""
        def has_uploaded(info):
            if info["backlog_bytes"] < COLD_BYTES:
                self.call("set", "unread", b"x" * COLD_BYTES)
            return info["puts"] >= goal

        self.fill_half()
        goal = self.info()["puts"] + count
        self.wait_until(has_uploaded, "the server does not upload")

    def counts(self):
        info = self.info()
        return collections.Counter({name: self.earlier_counts[name] + info[name] for name in COUNTERS})

    def save_counts(self):
        """Call this before killing the server."""
        self.earlier_counts = self.counts()

    def is_covered(self):
        """Returns whether the test has read enough cold files, has written during uploads, and has met a failure."""
        counts = self.counts()
        return all(counts[name] >= least for name, least in self.required_counts.items())

    def finish(self):
        """Ends the faults, and checks that no object is leaked or lost. Returns a summary."""
        self.set_faults()
        self.wait_until(lambda info: info["objects"] == len(glob.glob("kvfs-*/??/*", root_dir=self.path)),
                        "the bucket's files are not exactly the store's objects")

        counts = self.counts()
        summary = "bucket: " + ", ".join(f"{counts[name]} {name}" for name in COUNTERS)
        if counts["lost"] or not self.is_covered():
            raise SystemExit(f"{summary}; expected no lost object, and at least {self.required_counts}")
        return summary
