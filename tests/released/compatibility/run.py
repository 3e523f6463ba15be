"""Runs each step of a scenario with the previous release and with this tree, and prints the incompatibilities.

    run.py SCENARIO OLD_HOST NEW_HOST OLD_KV NEW_KV

A HOST is the directory of a host from tests/docs/hosts.bash. On a busy machine, two stores can differ for a moment: a
replica lags, or a node replies late. A report is therefore repeated until both agree. An incompatibility persists.
"""
import collections
import concurrent.futures
import pathlib
import sys
import time

from kv_commands import list_commands, runs_command
from shape import compare, shape_of
from steps import read_steps

COMMAND_TIMEOUT_S = 120
SETTLE_TIMEOUT_S = 90
SETTLE_TIMEOUT_AFTER_FAILURE_S = 5  # the test has failed already, and one change may affect many steps
RETRY_PAUSE_S = 0.3
FAILOVER_STATUSES = (3, 4)

Result = collections.namedtuple("Result", "status stdout stderr")


class Host:
    def __init__(self, directory):
        self.directory = pathlib.Path(directory)

    def run(self, command):
        status, stdout, stderr = (self.directory / name for name in Result._fields)
        for path in status, stdout, stderr:
            path.unlink(missing_ok=True)  # a background job may still have it open
        status.touch()
        with open(self.directory / "input", "w") as shell:
            shell.write(f'{{ {command}\n}} >"$HOST_DIR/stdout" 2>"$HOST_DIR/stderr" </dev/null\n')
            shell.write('echo $? >"$HOST_DIR/status"\n')
        deadline = time.monotonic() + COMMAND_TIMEOUT_S
        while not status.stat().st_size:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{self.directory}: {command}")
            time.sleep(0.01)
        return Result(int(status.read_text()), stdout.read_text(errors="replace"), stderr.read_text(errors="replace"))


def attempts(timeout_s):
    deadline = time.monotonic() + timeout_s
    yield
    while time.monotonic() < deadline:
        time.sleep(RETRY_PAUSE_S)
        yield


def run_step(host, step, timeout_s):
    """Repeats a command that an unintended failover may have interrupted, as an operator would."""
    for _ in attempts(timeout_s):
        result = host.run(step.text)
        if step.status != 0 or result.status not in FAILOVER_STATUSES:
            break
        print(f"repeating after exit status {result.status}: {step.text}")
    return result


def check_status(step, release, result):
    if result.status == step.status:
        return []
    output = (result.stderr + result.stdout).strip()
    return [f"exit status of {release}: {result.status} instead of {step.status}: {output[:1000]}"]


def check_results(step, old, new, ignored):
    messages = check_status(step, "the previous release", old) + check_status(step, "this tree", new)
    if messages or step.verb == "run":
        return messages
    old_shape = shape_of(step.text, old.stdout)
    if not old_shape:
        return ["the previous release has printed nothing to compare"]
    return compare(old_shape, shape_of(step.text, new.stdout), ignored)


def check_step(hosts, step, ignored, timeout_s):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for _ in attempts(timeout_s):
            old, new = pool.map(lambda host: run_step(host, step, timeout_s), hosts)
            messages = check_results(step, old, new, ignored)
            if not messages or step.verb != "poll":
                break
    return messages


def run_scenario(steps, old_host, new_host, new_commands):
    """Yields each failed step with its messages."""
    ignored = []
    timeout_s = SETTLE_TIMEOUT_S
    for step in steps:
        if step.verb == "ignore":
            ignored.append(step.text)
            continue
        if any(runs_command(step, name) for name in new_commands):
            messages = check_status(step, "this tree", run_step(new_host, step, timeout_s))
        else:
            messages = check_step((old_host, new_host), step, ignored, timeout_s)
        if not messages:
            continue
        yield step, messages
        if step.verb == "run":
            return
        timeout_s = SETTLE_TIMEOUT_AFTER_FAILURE_S


def main(scenario, old_directory, new_directory, old_kv, new_kv):
    steps = list(read_steps(pathlib.Path(scenario)))
    new_commands = list_commands(new_kv) - list_commands(old_kv)
    status = 0
    for step, messages in run_scenario(steps, Host(old_directory), Host(new_directory), new_commands):
        print(f"{step.location}: {step.text}", *messages, sep="\n    ", flush=True)
        status = 1
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
