"""Decides whether the calls on one register (sentinel/registers.h) are linearizable.

No search is needed. Versions rise, so the values that were seen have one possible order. A client expects only a version
that it has seen, or one that never exists; so every value but the last that the register ever held was seen by somebody.
It remains to give each value a moment at which it was written: not before its swap began, not before the start of a call
that saw the value before it, and not after the end of a call that saw it.

A swap without an answer may happen at any time after its start, or never. A swap with an answer is over. The answer may
show a later value than the swap's own although the swap has happened; it never shows the version that was expected.
"""
from collections import defaultdict, namedtuple

Value = namedtuple("Value", "version request data")
EMPTY = Value(0, 0, b"")
# A get has neither `expected` nor `value`. `answer` is None if the call failed or timed out.
Call = namedtuple("Call", "start end answer expected value via", defaults=(None, None, ""))


class Violation(Exception):
    def __init__(self, what, *witnesses):
        super().__init__("\n    ".join([what, *map(str, witnesses)]))


def check(calls):
    """Returns how many swaps are known to have happened. Raises Violation."""
    seen_by, written_by = defaultdict(list), defaultdict(list)
    for call in calls:
        if call.answer:
            seen_by[call.answer].append(call)
        if call.value and call.answer and call.answer.version == call.expected:
            raise Violation("a swap found the version that it expected, and did not happen", call)
        if call.value and (not call.answer or call.answer.version >= call.value.version):
            written_by[call.value].append(call)

    values = sorted(set(seen_by) - {EMPTY})
    latest_start = None  # of all calls that take effect no later than the write of `value`
    for before, value in zip([EMPTY] + values, values):
        first_sight = min(seen_by[value], key=lambda call: call.end)
        if not written_by[value]:
            raise Violation("a value was seen that no swap can have written", first_sight)
        writer = min(written_by[value], key=lambda call: call.start)
        if writer.expected != before.version:
            raise Violation("a swap happened although the register had another version", writer, *seen_by[before][:1])
        earlier = [writer, *seen_by[before]] + ([latest_start] if latest_start else [])
        latest_start = max(earlier, key=lambda call: call.start)
        if latest_start.start > first_sight.end:
            raise Violation("the first call began after the second had ended, but took effect before it", latest_start,
                            first_sight)
    return len(values)
