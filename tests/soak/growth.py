"""Decides whether the usage of a resource has levelled off. This module does no I/O.

The first third of a run is warm-up. A resource still grows if, from the second third to the last, its mean rises by
more than the tolerance and it also reaches a new peak. Means alone would flag a log that is truncated at irregular
intervals, and peaks alone a single burst.
"""
import statistics
from typing import NamedTuple, Optional

RELATIVE_TOLERANCE = 0.1

Series = list[tuple[float, int]]  # seconds since the start, value


class Growth(NamedTuple):
    middle_mean: float
    last_mean: float
    peak: int
    is_level: bool


def measure_growth(series: Series, duration_s: float, slack: float) -> Optional[Growth]:
    """The tolerance is RELATIVE_TOLERANCE of the mean, plus `slack`. Returns None if the second or last third has no
    sample."""
    first, middle, last = ([value for at_s, value in series if min(2, int(3 * at_s / duration_s)) == third] for third in range(3))
    if not middle or not last:
        return None
    middle_mean, last_mean = statistics.fmean(middle), statistics.fmean(last)
    grows = last_mean > middle_mean * (1 + RELATIVE_TOLERANCE) + slack and max(last) > max(first + middle)
    return Growth(middle_mean, last_mean, max(first + middle + last), not grows)
