"""The scenarios' steps, on hosts with scripted results."""
import pathlib
import tempfile
import unittest
from unittest import mock

import run
from kv_commands import find_uncovered
from steps import read_steps


def steps_of(text):
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        return list(read_steps(pathlib.Path(file.name)))


def failures(text, old_results, new_results, new_commands=()):
    """Runs a scenario with two attempts for each step. A result is (status, output)."""
    hosts = mock.Mock(), mock.Mock()
    for host, results in zip(hosts, (old_results, new_results)):
        host.run.side_effect = [run.Result(status, output, "") for status, output in results]
    with mock.patch("run.attempts", return_value=range(2)):
        return [messages[0] for _, messages in run.run_scenario(steps_of(text), *hosts, new_commands)]


class RunTest(unittest.TestCase):
    def test_a_report_fails_only_if_the_difference_persists(self):
        step, old = "poll 0 kv --json top", [(0, "1")] * 2
        self.assertEqual(failures(step, old, [(0, "null"), (0, "2")]), [])
        self.assertEqual(failures(step, old, [(0, "null")] * 2), [".: was integer; is null"])

    def test_a_changed_exit_status_fails(self):
        self.assertRegex(failures("once 1 kv get k", [(1, "")], [(4, "")])[0], "this tree: 4 instead of 1")

    def test_the_same_error_in_both_releases_fails(self):
        self.assertRegex(failures("once 0 kv get", [(2, "")], [(2, "")])[0], "previous release: 2 instead of 0")

    def test_only_the_interrupted_host_repeats_a_command(self):
        self.assertEqual(failures("once 0 kv failover", [(0, "")], [(3, ""), (0, "")]), [])

    def test_an_empty_report_fails(self):
        self.assertRegex(failures("once 0 kv info", [(0, "")], [(0, "")])[0], "nothing to compare")

    def test_a_new_command_runs_only_in_this_tree(self):
        self.assertEqual(failures("once 0 kv --json new", [], [(0, "1")], {"new"}), [])

    def test_a_step_without_its_status_is_rejected(self):
        self.assertRaisesRegex(ValueError, ":1: 'poll kv top' is not a step", steps_of, "poll kv top")

    def test_only_a_compared_success_with_json_covers_a_command(self):
        steps = steps_of("run kv --json set k\nonce 1 kv --json del k\nonce 0 kv ls\npoll 0 kv [--json] locks")
        self.assertEqual(find_uncovered({"set", "del", "ls", "lock", "locks"}, steps), ["del", "lock", "ls", "set"])
