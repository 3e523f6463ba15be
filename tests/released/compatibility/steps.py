"""Parses a scenario. Each line is a comment, or one of these steps:

    run COMMAND            prepares later steps. It must succeed, and its output is not compared.
    once STATUS COMMAND    must exit with STATUS, and print a compatible output.
    retry 0 COMMAND        the same for a command that exits with 3 or 4 until the store has noticed an earlier step.
    poll STATUS COMMAND    the same for a report, which is repeated until it agrees several times in a row.
    ignore PATTERN         later steps do not compare a "FIELD: FORM" that starts with this regular expression.
    include FILE           the steps of another file.

A command with [--json] stands for two steps: with that option, and without it.
"""
import collections
import re

Step = collections.namedtuple("Step", "location verb status text")


def read_steps(path):
    for number, line in enumerate(path.read_text().splitlines(), 1):
        location = f"{path.name}:{number}"
        if match := re.fullmatch(r"(once|retry|poll) (\d+) (.+)", line):
            verb, status, command = match.groups()
            yield Step(location, verb, int(status), command.replace("[--json]", "--json"))
            if "[--json]" in command:
                yield Step(location, verb, int(status), command.replace(" [--json]", ""))
        elif match := re.fullmatch(r"(run|ignore) (.+)", line):
            yield Step(location, match[1], 0, match[2])
        elif match := re.fullmatch(r"include (.+)", line):
            for step in read_steps(path.with_name(match[1])):
                yield step._replace(location=f"{location}, {step.location}")
        elif line and not line.startswith("#"):
            raise ValueError(f"{location}: '{line}' is not a step; see steps.py")
