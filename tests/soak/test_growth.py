"""growth.py on synthetic series of 1800 seconds."""
import unittest

from growth import measure_growth


def is_level(value_at, slack=0):
    return measure_growth([(second, value_at(second)) for second in range(1800)], 1800, slack).is_level


class GrowthTest(unittest.TestCase):
    def test_growth_during_warm_up_is_level(self):
        self.assertTrue(is_level(lambda second: min(second, 600)))

    def test_a_steady_leak_is_not_level(self):
        self.assertFalse(is_level(lambda second: 1000 + second))

    def test_a_leak_under_a_sawtooth_is_not_level(self):
        self.assertFalse(is_level(lambda second: second % 100 * 10 + second))

    def test_a_sawtooth_with_a_long_period_is_level(self):
        self.assertTrue(is_level(lambda second: second % 900))

    def test_a_single_late_burst_is_level(self):
        self.assertTrue(is_level(lambda second: 5000 if second == 1700 else 1000))

    def test_growth_within_the_slack_is_level(self):
        self.assertTrue(is_level(lambda second: second // 200, slack=4))

    def test_a_series_that_ends_early_has_no_result(self):
        self.assertIsNone(measure_growth([(second, 1) for second in range(1000)], 1800, 0))


unittest.main()
