"""Checks that every prefix of a long option that a release accepted still selects the same option.

    abbreviations.py PROGRAM

Each prefix is passed without its required value, or with a value that it does not take. The usage error then names the
option that the parser selected, and the program does nothing else.
"""
import collections
import pathlib
import re
import subprocess
import sys

# getopt takes the first of several matches if they share an option code, as the TLS settings of kv do.
SHARED_CODE_PREFIXES = {("kv", "tls-", "tls-cert-file="), ("kv", "tls-c", "tls-cert-file=")}
MISSING_VALUE = r"option '--{0}' requires an argument|--{0} needs a value|missing value after --{0}\n"
UNEXPECTED_VALUE = r"option '--{0}' doesn't allow an argument|--{0} takes no value|unexpected value after --{0}\n"


def accepted_prefixes(options):
    """Yields (prefix, option) for each full name and each unique prefix."""
    for option in options:
        name = option.rstrip("=")
        for prefix in (name[:length + 1] for length in range(len(name))):
            if prefix == name or sum(other.startswith(prefix) for other in options) == 1:
                yield prefix, option


def released_prefixes():
    """Returns the set of (command, prefix, option) of all releases."""
    options, cases = collections.defaultdict(list), set(SHARED_CODE_PREFIXES)
    for release in re.split(r"\n\[\w+\]\n", pathlib.Path(__file__).with_name("options.txt").read_text())[1:]:
        for line in release.splitlines():
            command, added = line.split(":")
            options[command] += added.split()
        cases |= {(command, *case) for command in options for case in accepted_prefixes(options[command])}
    return cases


def check(command, prefix, option):
    name = option.rstrip("=")
    argument, message = (f"--{prefix}=x", UNEXPECTED_VALUE) if option == name else (f"--{prefix}", MISSING_VALUE)
    result = subprocess.run([*command.split(), argument], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if result.returncode == 2 and re.search(message.format(name), result.stderr):
        return True
    print(f"{command} --{prefix} must mean --{name}; got status {result.returncode} and {result.stderr[:200]!r}")
    return False


def main(program):
    results = [check(*case) for case in sorted(released_prefixes()) if case[0].split()[0] == program]
    print(f"{sum(results)} of {len(results)} prefixes keep their meaning")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
