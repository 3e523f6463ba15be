"""Fails unless the scenarios compare a successful `kv --json COMMAND` for each command that `kv help` lists.

    kv_commands.py KV SCENARIO...
"""
import pathlib
import re
import subprocess
import sys

from steps import read_steps

WITHOUT_JSON = {"help", "tree"}


def list_commands(kv):
    """Returns the names of all commands, such as "get" and "cluster add"."""
    def names_in_help(*command):
        text = subprocess.run([kv, "help", *command], check=True, capture_output=True, text=True).stdout
        return re.findall(r"^  ([a-z][a-z-]*) ", text.partition("\nExample")[0], re.M)

    commands = set()
    for name in names_in_help():
        commands |= {f"{name} {subcommand}" for subcommand in names_in_help(name)} or {name}
    assert {"get", "cluster add"} <= commands, "the format of kv help has changed"
    return commands


def runs_command(step, name):
    return f"--json {name} " in f"{step.text} "


def find_uncovered(commands, steps):
    compared = [step for step in steps if step.verb in ("once", "retry", "poll") and step.status == 0]
    return sorted(name for name in commands if not any(runs_command(step, name) for step in compared))


def main(kv, *scenarios):
    steps = [step for scenario in scenarios for step in read_steps(pathlib.Path(scenario))]
    uncovered = find_uncovered(list_commands(kv) - WITHOUT_JSON, steps)
    for name in uncovered:
        print(f"no scenario covers kv {name}; add a step such as: once 0 kv --json {name} ...")
    return 1 if uncovered else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
