"""Runs the rounds that records.py and ranges.py check. Each has a new file, whose times and mode the workers change too.

    fresh      the file is small and has just changed, so the mounts bypass the page cache if they can
    quiet      the file is large, and the round starts once each worker has a descriptor that uses the page cache
    dead-host  another mount caches the file and then stops responding, so writes wait until its lease expires
"""
import collections
import contextlib
import itertools
import time

import ranges
import records
from harness import wait_until
from record_io import RecordRound

KINDS = (*records.ROUNDS, *ranges.ROUNDS)
FRESH, QUIET, DEAD_HOST = VARIANTS = "fresh", "quiet", "dead-host"
PADDING = b"padding\n" * (40 << 10)  # precedes the records of a large file; a multiple of every page size


def uses_reader(call):
    """Returns whether the call has read through the descriptor that was opened before the round."""
    return call.result.read == "reader" if call.what == "transact" else call.what == "read_records" and not call.variant


class RecordRounds:
    def __init__(self, harness, workers, options):
        self.harness, self.workers, self.options = harness, workers, options
        self.numbers, self.counts = itertools.count(1), collections.Counter()
        self.cached_reads, self.longest_wait_ns = 0, 0

    def run(self, seconds):
        deadline, kinds, variants = time.monotonic() + seconds, self.options.records, self.options.variants
        paddings = [b""] * (FRESH in variants) + [PADDING] * (QUIET in variants)
        dead_host_rounds = itertools.cycle(itertools.product(kinds[::-1], paddings or [b""], [True]))
        for cycle in itertools.count():
            rounds = list(itertools.product(kinds, paddings, [False]))
            if DEAD_HOST in variants and cycle % 2 == 0:
                rounds.append(next(dead_host_rounds))
            for plan in itertools.starmap(self.create, rounds):
                self.check(plan, self.run_round(plan))
                self.harness.check_unverified(plan)
                self.harness.run_kv("del", plan.key)
            if time.monotonic() >= deadline:
                break
        print("calls on records: " + ", ".join(f"{count} ({kind})" for kind, count in self.counts.items()))
        if QUIET in variants:
            print(f"{self.cached_reads} reads of large files used the page cache")
        if DEAD_HOST in variants:
            print(f"calls waited up to {self.longest_wait_ns / 1e6:.0f} ms for a dead host")

    def create(self, kind, padding, has_dead_host):
        count = {records.JOURNAL: 0, ranges.DISJOINT: 0, ranges.REWRITE: 1,
                 ranges.OVERWRITE: len(self.workers.pipes)}.get(kind, len(records.INITIAL_TABLE))
        plan = RecordRound(kind, f"{records.PREFIX}{next(self.numbers)}", len(padding), (records.INITIAL,) * count, has_dead_host)
        if not padding:  # a file that one request has created and filled is quiet immediately
            self.harness.run_kv("set", plan.key, "")
        self.harness.run_kv("set", plan.key, stdin=padding + records.encode(*plan.initial))
        if self.harness.bucket:
            self.harness.bucket.await_cold()
        return plan

    def run_round(self, plan):
        needs_pages = plan.offset > 0 and not self.harness.has_option("direct_io")
        for who in self.workers.on_mounts:
            wait_until(lambda: self.workers.request(who, "open_reader", plan) or not needs_pages,
                       f"{who} does not read a large, quiet file through the page cache")
        with self.harness.dead_host(plan.key) if plan.has_dead_host else contextlib.nullcontext():
            self.workers.begin("round_on_records", plan)
            self.workers.end_soon(self.harness.lease_s if plan.has_dead_host else 0)
            calls = self.workers.calls()
        self.counts[plan.kind] += len(calls)
        self.cached_reads += needs_pages * sum(uses_reader(call) for call in calls if not call.error)
        if plan.has_dead_host:
            self.longest_wait_ns = max(self.longest_wait_ns, *(call.end - call.start for call in calls))
        return calls

    def find_violation(self, plan, calls):
        if failed := [call for call in calls if call.error]:
            changes = [call for call in calls if not call.what.startswith("read")]
            return "the last call failed", records.context(changes, min(failed, key=lambda call: call.end))
        value = self.harness.run_kv("get", plan.key)
        if value[: plan.offset] != PADDING[: plan.offset]:
            return "the bytes before the records have changed", []
        stored = records.decode(value[plan.offset :])
        if plan.kind in ranges.ROUNDS:
            return ranges.find_violation(plan.kind, calls, plan.initial, stored)
        if self.harness.has_option("writeback"):
            calls = records.without_buffered_views(calls)
        if not self.harness.has_handles():
            calls = records.without_cached_appends(calls)
        return records.find_violation(calls, stored)

    def check(self, plan, calls):
        if violation := self.find_violation(plan, calls):
            description, proof = violation
            print(f"\nround {plan}: {description}:")
            print("\n".join("  " + records.line_of(call, proof[0].start) for call in proof))
            raise SystemExit(1)
