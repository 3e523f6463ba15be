"""Hit ratios of a directory's limit against those of maxmemory, from hitratio.c. It runs this checkout's store in its own
process, so KV_BIN has no effect."""
from argparse import Namespace

import harness
from report import Report

BAR_POINTS = 2


def run(runner: harness.Runner, options: Namespace, report: Report) -> None:
    first = len(report.rows)
    for line in runner.run(harness.tool("hitratio"), options.rows).splitlines()[1:]:
        title, *figures = line.rsplit(maxsplit=6)
        store, limit, small_limit = map(float, figures[::2])
        report.at_most(title, round(store - min(limit, small_limit), 1), BAR_POINTS, 1,
                       f"maxmemory {store} %, limit {limit} %, small limit {small_limit} %")
    report.table("Points by which a limit's hit ratio is below that of maxmemory", first)
