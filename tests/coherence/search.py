"""The history checker: searches for an order of the mutations that explains the result of every call.

A mutation is applied only when it is needed: when its own call returns, or when another call's result cannot be
explained without it. Lowe ("Testing for linearizability", 2017) calls this just-in-time linearization. Until then, the
mutation is pending and costs nothing. If several orders are possible, the search picks one and backtracks when a later
result does not fit. States (model.py) that have been visited are skipped.

Few calls run concurrently, so the search rarely backtracks far and takes time linear in the length of the history.
There is thus no need to partition the history by name, which rename and link would prevent anyway.
"""
import contextlib
import itertools
import time
from typing import NamedTuple

from model import ANY, INITIAL_STATE, BYTES, HELD, MUTATIONS, OVER, UNKNOWN, Call, explains, facts_used

FOREVER = 1 << 62
TWIN = 1 << 40  # greater than the number of any call
REWRITES = ("write", "append")
UNREAD = b"unread".ljust(BYTES)
DECIDE_S, DECIDE_CALL_S = 10, 0.001  # CPU time after which the search is aborted, and its increase for each call
LONG_CALL_NS, LONG_CALLS_MAX, FIRST_NS, LAST_NS = 3 * 10 ** 9, 2, 2 * 10 ** 8, 10 ** 9
MINIMIZE_S = 20  # CPU time for minimizing the report of a violation


class Violation(Exception):
    """No order of the calls explains the result of `call` together with all earlier results."""

    def __init__(self, call):
        super().__init__(call)
        self.call = call


class Undecided(Exception):
    """There were too many orders to try. This happens when many slow calls use the same name."""


class Return(NamedTuple):
    """The moment at which a call returns."""

    call: Call
    others: list  # pending mutations
    pending: list  # all calls in progress


def hidden_effects(calls):
    """Yields the hidden effects that calls may have had if another host concurrently removed the file.

    Linux gets ESTALE when it fetches the attributes of the file it has just created. Within the same open(2), it then
    creates the file again or finds another file. The bytes of a failed write have also been visible in the page cache.
    """
    for call in calls:
        times = {None: 1, "EEXIST": 1, "ESTALE": 2}.get(call.error, 0) if call.what == "create" else \
            call.what in REWRITES and call.error == "ESTALE"
        for twin in range(1, times + 1):
            yield call._replace(number=call.number + twin * TWIN, error=UNKNOWN, result=None)


def check_with_pauses(calls):
    """Like check, but faster if calls span a pause of their mount, during which they could see any state.

    Such a call usually takes effect near its start or its end. An order that explains the shortened call also explains
    the real one, so only the real history can prove a violation.
    """
    long = [call for call in calls if call.end - call.start > LONG_CALL_NS]
    if 0 < len(long) <= LONG_CALLS_MAX:
        rest = [call for call in calls if call not in long]
        choices = [(call._replace(end=call.start + FIRST_NS), call._replace(start=call.end - LAST_NS)) for call in long]
        for shortened in itertools.product(*choices):
            with contextlib.suppress(Violation, Undecided):
                return check(rest + list(shortened))
    return check(calls)


def check(calls):
    """Checks a history. Raises Violation or Undecided."""
    deadline = time.process_time() + DECIDE_S + DECIDE_CALL_S * len(calls)
    returns = list(returns_of(prepared(calls + list(hidden_effects(calls)))))
    tried, deepest, stack = set(), 0, [iter([INITIAL_STATE])]
    while stack:
        state = next(stack[-1], None)
        if state is None:
            stack.pop()
            continue
        depth = len(stack) - 1
        if depth == len(returns):
            return
        visit = depth, state.key()
        if visit in tried:
            continue
        tried.add(visit)
        deepest = max(deepest, depth)
        stack.append(states_after(state, returns[depth], deadline))
    raise Violation(returns[deepest].call)


def prepared(calls):
    """Replaces all tokens that no call has read with one token, so that more states compare equal."""
    read = {token for call in calls if call.what == "read" and not call.error for token in call.result}
    return [with_open_end(call)._replace(token=call.token if call.token in read else UNREAD)
            for call in mask_local_writes(calls)]


def with_open_end(call):
    return call._replace(end=FOREVER) if call.error == UNKNOWN and call.number < TWIN else call


def may_race(one, other):
    """Returns whether the calls overlap, and may use the same file."""
    same_file = one.path == other.path or not any(name in HELD for name in one.path + other.path)
    return same_file and one.start < other.end and other.start < one.end


def mask_local_writes(calls):
    """Masks the tokens of a read that may come from a concurrent change on the same host instead of from the store.

    Linux exposes written bytes before the store has them, and appended bytes at the end of file that it has cached.
    """
    busy = {}
    for call in calls:
        if call.what in REWRITES:
            busy.setdefault(host_of(call), []).append(call)
    for call in calls:
        if call.what == "read" and not call.error:
            local = [change for change in busy.get(host_of(call), ()) if may_race(change, call)]
            call = call._replace(result=mask_tokens(call.result, local))
        yield call


def mask_tokens(result, local_changes):
    kinds = {change.token: change.what for change in local_changes}
    result = tuple(ANY if kinds.get(token) == "append" else token for token in result)
    shown = len(result)
    while shown and result[shown - 1] is ANY:
        shown -= 1
    result = result[:shown] + (OVER,) * (ANY in result[shown:])
    if result and kinds.get(result[0]) == "write":
        return (ANY if shown > 1 else OVER,) + result[1:]
    return result


def without_buffered_views(calls):
    """Omits the observations that may show a truncation which their own mount has buffered (the option writeback).

    The mount shows the file as empty at once, but other hosts can still change it before the truncation takes effect.
    """
    truncations = [call for call in calls if call.what == "truncate"]
    return [call for call in calls if call.what not in ("stat", "seek", "read") or not any(
        host_of(change) == host_of(call) and change.start < call.end and change.end > call.start
        for change in truncations)]


def host_of(call):
    return call.who.partition(".")[0]


def returns_of(calls):
    moments = sorted([(call.start, 0, call.number, call) for call in calls] +
                     [(call.end, 1, call.number, call) for call in calls if call.end < FOREVER])
    pending = {}
    for _, returns, number, call in moments:
        if returns:
            del pending[number]
            yield Return(call, [other for other in pending.values() if other.is_mutation()], list(pending.values()))
        else:
            pending[number] = call


def states_after(state, step, deadline):
    """Yields the states in which the call has its result, starting with those that apply the fewest pending
    mutations."""
    call, tried, waiting = step.call, set(), [state]
    while waiting:
        further = []
        for state in waiting:
            if time.process_time() > deadline:
                raise Undecided
            if call.error == UNKNOWN or call.number in state.done or not call.is_mutation() and explains(state, call):
                yield state.pruned(call, step.pending)
                continue
            if call.is_mutation():
                for changes in MUTATIONS[call.what](state, call):
                    yield state.after(call, changes).pruned(call, step.pending)
            for other in relevant_mutations(state, call, step.others):
                for changes in MUTATIONS[other.what](state, other):
                    next_state = state.after(other, changes)
                    key = next_state.key()
                    if key not in tried:
                        tried.add(key)
                        further.append(next_state)
        waiting = further


def relevant_mutations(state, call, others):
    """Returns the pending mutations that can affect the call, directly or through another pending mutation."""
    left = [(other, facts_used(state, other)) for other in others if other.number not in state.done]
    facts, found = facts_used(state, call), []
    while near := [pair for pair in left if not facts.isdisjoint(pair[1])]:
        left = [pair for pair in left if facts.isdisjoint(pair[1])]
        found += [other for other, _ in near]
        facts = facts.union(*(more for _, more in near))
    return found


# --- reporting ---


def excerpt(calls, violation, most=20):
    """Returns the lines of a report: recent mutations that may have affected the violating call, the observations that
    fix their order, and the call itself."""
    # the original call, with its real token
    violation = next(call for call in calls if call.number == violation.number)
    past = sorted((call for call in calls if call.start <= violation.end and call is not violation), key=lambda call: call.end)
    needed = minimal_observations(past, violation)
    names_touched, lines = set(violation.path[:1] + violation.other[:1]), []
    for call in reversed(past):
        names = set(call.path[:1] + call.other[:1])
        if call not in needed and (not call.is_mutation() or names_touched and not names & names_touched):
            continue
        if call.what in ("rename", "link"):
            names_touched |= names
        lines.append(call)
        if len(lines) == most:
            break
    zero = min([call.start for call in lines] + [violation.start])
    return [line_of(call, zero) for call in reversed(lines)] + [line_of(violation, zero) + "   <-- impossible"]


def minimal_observations(past, violation):
    """Returns a minimal set of observations that still proves the violation. Removes observations in shrinking batches
    until the time limit."""
    deadline = time.process_time() + MINIMIZE_S
    observations = [call for call in past if not call.is_mutation() and not any(hidden_effects([call]))]
    rest = [call for call in past if call not in observations] + [violation]
    share = len(observations)
    while share:
        at = 0
        while at < len(observations) and time.process_time() < deadline:
            fewer = observations[:at] + observations[at + share :]
            if is_impossible(rest + fewer, violation):
                observations = fewer
            else:
                at += share
        share //= 2
    return observations


def is_impossible(calls, violation):
    try:
        check(calls)
    except Violation as found:
        return found.call.number == violation.number
    except Undecided:
        pass
    return False


WRITES = ("set", "replace", "write", "append")


def line_of(call, zero):
    name = " ".join("/".join(path) or "." for path in (call.path, call.other) if path or call.what == "list")
    token = f" {text_of(call.token)}" if call.what in WRITES else f" {call.mode:03o}" if "chmod" in call.what else ""
    token += f" ({call.variant})" * bool(call.variant)
    end = "      ..." if call.error == UNKNOWN else f"{(call.end - zero) / 1e6:9.3f}"
    return f"{(call.start - zero) / 1e6:9.3f} {end} ms  {call.who:5} {call.what} {name}{token} -> {result_of(call)}"


def result_of(call):
    if call.error:
        return call.error if call.error != UNKNOWN else "no reply: it may have happened, at any time"
    if call.what == "stat":
        node = call.result
        return f"{node.kind}, inode {node.inode}" + (
            f", {node.links} links, {node.size} tokens, {node.mode:03o}" if node.kind == "file" else "")
    if call.what == "stat_dir":
        return f"{call.result.mode:03o}, {call.result.subdirs} subdirectories, mtime {call.result.mtime_ns}"
    if call.what == "seek":
        return f"{call.result} tokens"
    if call.what == "access":
        return "allowed" if call.result else "denied"
    if call.what == "read":
        return "[" + " ".join(text_of(token) for token in call.result) + "]"
    if call.what == "list":
        return "{" + " ".join(sorted(call.result)) + "}"
    return "done" + (f", inode {call.result}" if call.result else "")


def text_of(token):
    return token.decode("ascii", "replace").strip("\0 ") or "hole"
