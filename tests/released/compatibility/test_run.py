"""The scenarios' steps, on hosts with scripted results."""
import itertools
import pathlib
import tempfile
import unittest
from unittest import mock

import run
from kv_commands import find_uncovered
from steps import read_steps

NUMBER, NULL = (0, "1"), (0, "null")


def steps_of(text):
    with tempfile.NamedTemporaryFile("w") as file:
        print(text, file=file, flush=True)
        return list(read_steps(pathlib.Path(file.name)))


def failures(text, old_results, new_results, new_commands=(), failover_events=(0,)):
    """Runs a scenario with 100 attempts for each step. A result is (status, output). A host repeats its last result,
    and its last count of failover events."""
    hosts = mock.Mock(), mock.Mock()
    for host, results in zip(hosts, (old_results, new_results)):
        host.run.side_effect = (run.Result(status, output, "") for status, output in repeat_last(results))
        host.count_failover_events.side_effect = repeat_last(failover_events)
    with mock.patch("run.attempts", return_value=range(100)), mock.patch("run.print"), mock.patch("time.sleep"):
        return [messages[0] for _, messages in run.run_scenario(steps_of(text), *hosts, new_commands)]


def repeat_last(values):
    return itertools.chain(values, itertools.cycle(values[-1:]))


def report_failures(new_results):
    return failures("poll 0 kv --json top", [NUMBER], new_results)


class RunTest(unittest.TestCase):
    def test_a_report_waits_for_a_state(self):
        self.assertEqual(report_failures([(3, "")] * 20 + [NULL] * 20 + [NUMBER]), [])

    def test_a_report_fails_if_the_difference_persists(self):
        self.assertEqual(report_failures([NULL]), [".: was integer; is null"])

    def test_a_change_in_only_some_replies_fails(self):
        for replies in [NUMBER, NULL], [NULL, NUMBER], [NUMBER, NUMBER, NULL], [NULL] + [NUMBER] * 5:
            self.assertEqual(report_failures(replies * 5 + [NUMBER]), [".: was integer; is null"], replies)

    def test_an_error_in_only_some_replies_fails(self):
        self.assertRegex(report_failures([NUMBER, (4, "")] * 5 + [NUMBER])[0], "this tree: 4 instead of 0")

    def test_a_stall_may_interrupt_the_confirmation(self):
        self.assertEqual(report_failures([NULL, NUMBER, NULL, NULL, NUMBER, NULL, NUMBER]), [])

    def test_one_reply_with_another_type_fails(self):
        for output, form in ('"ok"', "string"), ("1.5", "real"), ("true", "boolean"), ("{", "invalid JSON"):
            self.assertEqual(report_failures([(0, output), NUMBER]), [f".: was integer; is {form}"])

    def test_a_state_may_change_a_value_but_keep_its_type(self):
        for old, new in ('"up"', '"down"'), ('"up"', '"a:1"'), ("true", "false"), ("null", "1"), ("[1]", "[]"):
            self.assertEqual(failures("poll 0 kv --json top", [(0, old)], [(0, new), (0, old)]), [])

    def test_one_crash_of_a_report_fails(self):
        self.assertRegex(report_failures([(139, ""), NUMBER])[0], "this tree: 139 instead of 0")

    def test_a_changed_exit_status_fails(self):
        self.assertRegex(failures("once 1 kv get k", [(1, "")], [(4, "")])[0], "this tree: 4 instead of 1")

    def test_the_same_error_in_both_releases_fails(self):
        self.assertRegex(failures("once 0 kv get", [(2, "")], [(2, "")])[0], "previous release: 2 instead of 0")

    def test_this_tree_repeats_a_command_only_after_a_new_failover_event(self):
        for step in "once 0 kv sync", "run kv sync":
            results = [(0, "")], [(3, ""), (0, "")]
            self.assertEqual(failures(step, *results, failover_events=(1, 1, 1, 2)), [])
            self.assertRegex(failures(step, *results, failover_events=(1,))[0], "this tree: 3 instead of 0")

    def test_a_retry_step_repeats_its_command_without_a_failover(self):
        self.assertEqual(failures("retry 0 kv forget a", [(0, "")], [(4, ""), (0, "")]), [])

    def test_the_previous_release_repeats_a_command_without_a_failover(self):
        self.assertEqual(failures("once 0 kv sync", [(3, ""), (0, "")], [(0, "")]), [])

    def test_an_empty_report_fails(self):
        self.assertRegex(failures("once 0 kv info", [(0, "")], [(0, "")])[0], "nothing to compare")

    def test_a_new_command_runs_only_in_this_tree(self):
        self.assertEqual(failures("once 0 kv --json new", [], [(0, "1")], {"new"}), [])

    def test_a_step_without_its_status_is_rejected(self):
        self.assertRaisesRegex(ValueError, ":1: 'poll kv top' is not a step", steps_of, "poll kv top")

    def test_only_a_compared_success_with_json_covers_a_command(self):
        steps = steps_of("run kv --json set k\nonce 1 kv --json del k\nonce 0 kv ls\npoll 0 kv [--json] locks")
        self.assertEqual(find_uncovered({"set", "del", "ls", "lock", "locks"}, steps), ["del", "lock", "ls", "set"])
