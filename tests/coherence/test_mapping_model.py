"""Checks that mapping_model.py finds losses in small histories, and accepts what an error leaves open."""
import unittest

from mapping_model import Increment, RowWrite, find_lost_increments, find_lost_rows


def loses_row(final, *writes):
    """Each write is (seen, value, is_acknowledged)."""
    history = [RowWrite("A", 0, seen, value, time_s, is_acknowledged)
               for time_s, (seen, value, is_acknowledged) in enumerate(writes)]
    return any(find_lost_rows(history, len(final), {"the store": final}))


def increment(time_s, seen, is_acknowledged=True):
    return Increment("A", 0, seen, time_s, time_s, time_s + 0.5, is_acknowledged)


def loses_increment(final, *history):
    return any(find_lost_increments(history, 8, {"the store": final.to_bytes(8, "little")}))


class Rows(unittest.TestCase):
    def test_an_acknowledged_write_must_stay(self):
        self.assertFalse(loses_row(b"bb", (None, b"aa", True), (b"aa", b"bb", True)))
        self.assertTrue(loses_row(b"ba", (None, b"aa", True), (None, b"bb", True)))

    def test_a_loss_is_found_before_the_row_is_overwritten(self):
        self.assertTrue(loses_row(b"bb", (None, b"aa", True), (b"\0\0", b"bb", True)))

    def test_a_failed_write_may_have_happened_in_part(self):
        for final in (b"aa", b"ab", b"bb"):
            self.assertFalse(loses_row(final, (None, b"aa", True), (None, b"bb", False)))
        self.assertTrue(loses_row(b"\0b", (None, b"aa", True), (None, b"bb", False)))

    def test_a_row_without_writes_stays_zero(self):
        self.assertTrue(loses_row(b"a\0"))


class Counters(unittest.TestCase):
    def test_a_failed_increment_may_have_happened(self):
        for final in (1, 2):
            self.assertFalse(loses_increment(final, increment(1, 0), increment(2, 1, False)))
        for final in (0, 3):
            self.assertTrue(loses_increment(final, increment(1, 0), increment(2, 1, False)))

    def test_a_failed_increment_hides_no_loss(self):
        self.assertTrue(loses_increment(2, increment(1, 0), increment(2, 0), increment(3, 1, False)))

    def test_a_lost_lock_explains_no_lower_value_and_no_later_loss(self):
        unlocked = Increment("B", 0, 0, 0, 0, 3, may_be_unlocked=True)
        self.assertFalse(loses_increment(1, unlocked, increment(1, 0), increment(2, 1)))
        self.assertTrue(loses_increment(0, unlocked, increment(1, 0), increment(2, 1)))
        self.assertTrue(loses_increment(1, unlocked, increment(4, 0), increment(5, 1)))


unittest.main()
