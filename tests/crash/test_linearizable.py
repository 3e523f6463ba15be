"""The checker must refuse what cannot have happened, and nothing else."""
import random
import unittest

from linearizable import EMPTY, Call, Value, Violation, check

A, RIVAL, B, C = Value(1, 11, b"a"), Value(1, 12, b"r"), Value(2, 21, b"b"), Value(5, 51, b"c")


def get(start, end, answer):
    return Call(start, end, answer)


def swap(start, end, expected, value, answer):
    return Call(start, end, answer, expected, value)


POSSIBLE = {
    "one after the other": [get(0, 1, EMPTY), swap(2, 3, 0, A, A), swap(4, 5, 0, RIVAL, A), swap(6, 7, 1, C, C)],
    "either value during a swap": [swap(0, 9, 0, A, A), get(1, 5, A), get(2, 6, EMPTY)],
    "a swap without an answer happens much later": [swap(0, 1, 0, A, None), get(2, 3, EMPTY), get(8, 9, A)],
    "a swap without an answer never happens": [swap(0, 1, 0, A, None), swap(2, 3, 0, RIVAL, RIVAL)],
    "a repeated swap finds its own value": [swap(0, 1, 0, A, None), get(2, 3, A), swap(4, 5, 0, A, A)],
    "a swap is overtaken before its answer": [swap(0, 9, 0, A, B), get(1, 2, A), swap(3, 4, 1, B, B)],
}

IMPOSSIBLE = {
    "a lost write": [swap(0, 1, 0, A, A), get(2, 3, EMPTY)],
    "an old read, two versions back": [swap(0, 9, 0, A, A), swap(0, 2, 1, B, B), get(3, 4, EMPTY)],
    "a value is seen and vanishes": [swap(0, 1, 0, A, None), get(2, 3, A), get(4, 5, EMPTY)],
    "two winners": [swap(0, 5, 0, A, A), swap(0, 5, 0, RIVAL, RIVAL)],
    "two winners with different versions": [swap(0, 5, 0, A, A), swap(0, 5, 0, C, C)],
    "the loser appears later": [swap(0, 1, 0, A, A), swap(2, 3, 0, RIVAL, A), get(4, 5, RIVAL)],
    "a value from the future": [get(0, 1, A), swap(2, 3, 0, A, A)],
    "a value from nowhere": [get(0, 1, A)],
    "damaged bytes": [swap(0, 1, 0, A, A), get(2, 3, A._replace(data=b"x"))],
    "an empty register with bytes": [get(0, 1, EMPTY._replace(data=b"x"))],
    "a wrong expectation is met": [swap(0, 1, 3, C, C)],
    "a right expectation is refused": [swap(0, 1, 0, A, EMPTY)],
    "a refused swap happens later": [swap(0, 1, 1, B, EMPTY), swap(2, 3, 0, A, A), get(4, 5, B)],
}


def search(waiting, value=EMPTY):
    """Tries every order. `waiting` holds (call, has it tried its write?); an answer is a read behind that."""
    ends = [call.end for call, _ in waiting if call.answer]
    if not ends:
        return True
    for at, (call, has_tried) in enumerate(waiting):
        others = waiting[:at] + waiting[at + 1:]
        if call.start > min(ends):
            continue
        if call.value and not has_tried:
            if search(others + [(call, True)], call.value if value.version == call.expected else value):
                return True
        elif call.answer == value and value.version != call.expected and search(others, value):
            return True
    return False


def random_history(chance):
    swaps = chance.sample([(0, A), (0, RIVAL), (1, B), (1, C), (0, A)], chance.randint(1, 3))
    values = [EMPTY] + [value for _, value in swaps]
    calls = []
    for expected, value in swaps + [(None, None)] * chance.randint(1, 3):
        start = chance.random()
        answer = chance.choice(values + [None, value, value])
        calls.append(Call(start, start + chance.random(), answer, expected, value))
    return calls


def is_accepted(calls):
    try:
        check(calls)
    except Violation:
        return False
    return True


class Checker(unittest.TestCase):
    def test_known_histories(self):
        for name, calls in {**POSSIBLE, **IMPOSSIBLE}.items():
            with self.subTest(name):
                self.assertEqual(is_accepted(calls), name in POSSIBLE)

    def test_it_agrees_with_a_search_of_all_orders(self):
        chance, verdicts = random.Random(1), []
        while len(verdicts) < 3000:
            calls = random_history(chance)
            seen = {0, None} | {call.answer.version for call in calls if call.answer}
            if all(call.expected in seen for call in calls):
                verdicts.append(is_accepted(calls))
                self.assertEqual(verdicts[-1], search([(call, False) for call in calls]), calls)
        self.assertGreater(min(verdicts.count(True), verdicts.count(False)), 300)


unittest.main()
