"""Hit ratios of a directory's limit against those of maxmemory, from hitratio.c, and those of mixed caches against an
exact LRU, from mixedhits.c. Both run this checkout's store in their own process, so KV_BIN has no effect.

The clock is virtual, so other programs do not affect the results. To compare two commits, run this in each:

    make build/tests/bench/hitratio && build/tests/bench/hitratio 'ccache|sessions'

The first table compares a limit with a maxmemory that holds as many files, under LRU and LFU. Each load reads files of
4,000 bytes, and writes those that it misses. tests/support/cache_load.h lists the loads. A cache fills in an hour or
in 5 s, because birth times affect what is an entry. In a row marked `cached`, the store sees a repeated read only after
it has recalled the file's lease. A small limit has ten times as many idle keys beside it.

The second table has a tool with single files, beside twelve ccache directories, three flat caches of hashes, or
packages and git repositories. Each mix is filled in a day, copied in, or taken over by a replica, with and without a
periodic du.
"""
from argparse import Namespace

import harness
from report import Report

BAR_POINTS, MIXED_BAR_POINTS = 2, 3


def run_mixed(runner: harness.Runner, options: Namespace, report: Report) -> None:
    first, partial_reads = len(report.rows), 0
    for line in runner.run(harness.tool("mixedhits"), options.rows).splitlines()[1:]:
        title, ours, exact, partial = line.rsplit(maxsplit=3)
        partial_reads += int(partial)
        report.at_most(title, round(float(exact) - float(ours), 1), MIXED_BAR_POINTS, 1, f"{ours} % against {exact} %")

    report.at_most("reads that found a part of a package", partial_reads, 0, digits=0)
    report.table("Points by which the hit ratio of a mixed cache is below that of an exact LRU", first)


def run(runner: harness.Runner, options: Namespace, report: Report) -> None:
    first = len(report.rows)
    for line in runner.run(harness.tool("hitratio"), options.rows).splitlines()[1:]:
        title, *figures = line.rsplit(maxsplit=6)
        store, limit, small_limit = map(float, figures[::2])
        report.at_most(title, round(store - min(limit, small_limit), 1), BAR_POINTS, 1,
                       f"maxmemory {store} %, limit {limit} %, small limit {small_limit} %")
    report.table("Points by which a limit's hit ratio is below that of maxmemory", first)
    run_mixed(runner, options, report)
