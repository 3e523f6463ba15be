"""Measures how a writer recovers from a fault of one host's network."""
import time

RESUME_S, RECOVER_S, RATE_S = 3, 10, 2


class RecoveryMeter:
    def __init__(self, writer):
        self.writer = writer
        self.recoveries = {}  # for each category of rounds, the results of `measure`

    def count_writes(self, seconds=RATE_S):
        """Returns the number of large writes in this time, and the longest pause between them."""
        first = last = self.writer.done.value
        start = last_time = time.monotonic()
        pause_s = 0
        while (now := time.monotonic()) < start + seconds:
            pause_s = max(pause_s, now - last_time)
            if self.writer.done.value > last:
                last, last_time = self.writer.done.value, now
            time.sleep(0.02)
        return last - first, pause_s

    def measure(self, fault, writes_before):
        pause_s = self.count_writes(RECOVER_S - RATE_S)[1]
        writes, last_pause_s = self.count_writes(RATE_S)
        results = self.recoveries.setdefault(f"{fault.kind}, {fault.role}", [])
        results.append((max(pause_s, last_pause_s), writes / max(writes_before, 1)))

    def report(self):
        if self.recoveries:
            print(f"{'network fault':28} rounds  resumed in {RESUME_S} s (worst)  half the rate in {RECOVER_S} s (worst)")
        for name, results in sorted(self.recoveries.items()):
            pauses, rates = zip(*results)
            print(f"{name:28} {len(results):6} {sum(pause <= RESUME_S for pause in pauses):14} ({max(pauses):.2f} s)"
                  f" {sum(rate >= 0.5 for rate in rates):23} ({min(rates):4.0%})")
