"""The benchmark report. Each row has kvfs's result, the peer's, the speed ratio, the target ("bar") and whether it is
met."""
import statistics
import sys
from collections.abc import Sequence
from typing import Optional


class Report:
    def __init__(self):
        self.rows = []
        self.part = self.schedule = ""

    def add(self, what, ours, theirs, bar, better="less", digits=2, note=""):
        """Adds a comparison. `ours` and `theirs` are lists with one measurement per round, taken alternately."""
        ratios = ratios_of(ours, theirs) if better == "less" else ratios_of(theirs, ours)
        self.append(what, statistics.median(ours), statistics.median(theirs), statistics.median(ratios), bar, digits, note,
                    ratios)

    def append(self, what, ours, theirs, ratio, bar, digits=2, note="", rounds=()):
        """`rounds` has the ratio of each round, or kvfs's result if there is no ratio."""
        is_met = bar is None or (ours <= bar if ratio is None else ratio >= bar)
        self.rows.append({"part": self.part, "schedule": self.schedule, "what": what, "ours": ours, "theirs": theirs,
                          "ratio": ratio, "range": [min(rounds), max(rounds)] if rounds else None, "bar": bar,
                          "ok": is_met, "digits": digits, "note": note})

    def at_most(self, what, ours, bar, digits=2, note=""):
        """Adds a result that must not exceed a constant. `ours` is one number, or a list with one for each round."""
        self.beside(what, ours, None, bar, digits, note)

    def at_least(self, what: str, ours: float, bar: Optional[float]) -> None:
        """Adds a result that must reach a constant."""
        self.at_most(what, ours, bar)
        self.rows[-1].update(ok=bar is None or ours >= bar, is_minimum=True)

    def beside(self, what, ours, theirs, bar, digits=2, note=""):
        """Like at_most, but also shows the peer's result, if any. Without a bar, the row is informational."""
        rounds = ours if isinstance(ours, (list, tuple)) else ()
        self.append(what, statistics.median(rounds) if rounds else ours, theirs, None, bar, digits, note, rounds)

    def table(self, title, first):
        """Prints the rows from index `first` to the end."""
        cells = [["", "ours", "theirs", "ratio (>1 wins)", "range", "target", "", ""]]
        for row in self.rows[first:]:
            number = f",.{row['digits']}f"
            constant = row["ratio"] is None
            sign = ">=" if row.get("is_minimum") else "<="
            verdict = ["", ""] if row["bar"] is None else [f"{sign} {row['bar']:g}" if constant else f"{row['bar']:.2f}",
                                                           "ok" if row["ok"] else "short"]
            cells.append([row["what"], format(row["ours"], number),
                          "" if row["theirs"] is None else format(row["theirs"], number),
                          "" if constant else f"{row['ratio']:.2f}", format_range(row), *verdict, row["note"]])
        print_table(title, cells)

    def summary(self):
        short = [row for row in self.rows if not row["ok"]]
        bars = sum(row["bar"] is not None for row in self.rows)
        print(f"\n{bars - len(short)} of {bars} reached")
        for row in short:
            figure = f"{row['ours']:g}" if row["ratio"] is None else f"{row['ratio']:.2f}"
            print(f"  short ({row['schedule']}): {row['what']}: {figure}, the target is {row['bar']:.3g}"
                  f"{' (' + row['note'] + ')' if row['note'] else ''}")


def format_range(row: dict) -> str:
    digits = row["digits"] if row["ratio"] is None else 2
    return "–".join(f"{end:,.{digits}f}" for end in row["range"] or ())


def ratios_of(ours: Sequence[float], theirs: Sequence[float]) -> list[float]:
    return [b / a for a, b in zip(ours, theirs)]


def ratio_of(ours, theirs):
    """Returns the median of the per-round speed ratios, given times. A slow period affects both sides and cancels
    out."""
    return statistics.median(ratios_of(ours, theirs))


def print_table(title, cells):
    print(f"\n{title}")
    widths = [max(len(row[i]) for row in cells) for i in range(len(cells[0]))]
    for row in cells:
        print(("  " + row[0].ljust(widths[0]) + "".join("  " + cell.rjust(width)
                                                        for cell, width in zip(row[1:], widths[1:]))).rstrip())
    sys.stdout.flush()
