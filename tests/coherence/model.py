"""What calls on a small file system may do and may see: a naive one, in dictionaries.

A *world* is one thing that may have become of the calls so far. Its facts:

    (directory, name) -> node      an entry; none: there is no such name
    node -> Node                   its attributes; nodes are positive numbers
    -node -> tokens                a file's bytes, a row of tokens: each write puts one there that nobody else uses;
                                   none: whatever, it was written after its last name had gone

A change is one moment: it happens, whole, at some time while its call runs. What a call SEES is judged fact by fact: it
must have been so at some time while the call ran, or until a change whose own call had not returned when this one began.
So no call may see the old state once a change has returned (kvfs(8), CONSISTENCY); while the change is in progress, one
call may see the new state and a later one the old. That holds by key: when a change has returned, its path must lead to what
it changed, even if the rename or create that made this path has not returned yet (`entries_used`).

Each attribute and each token of a file is a separate fact: a read(2) that overlaps a write may see a part of it (POSIX
promises no more, and a kernel shows its own write before it is done; search.py says what more it does while it writes).
"""
import operator
from typing import NamedTuple, Optional

ROOT = 0
NAMES = ("a", "b", "c", "d")
BELOW = "x"  # the only name in directories other than the root
HELD = ("e", "f")  # files that are there from the start and keep their names, so that processes can hold them open
BYTES = 8  # of a token
MODE = 0o644  # of a new file
HOLE = b"\0" * BYTES
ANY = None  # in what was read: it tells nothing of the store
OVER = 0  # the same at the end, where the store may have nothing yet
UNKNOWN = "UNKNOWN"  # the error of a call that may have happened, or may yet


def is_in_root(round_name):
    """Such a round has no directory of its own: its name stands before each of its names, in the store's root."""
    return round_name.endswith("-")


def key_in(round_name, path):
    if is_in_root(round_name):
        return round_name + "/".join(path) if path else ""
    return "/".join((round_name,) + path)


class Call(NamedTuple):
    """One call, when it has returned. `number` is positive and nobody else's; times are CLOCK_MONOTONIC, in ns."""

    number: int
    who: str
    what: str
    path: tuple
    other: tuple = ()
    token: Optional[bytes] = None  # what it writes
    mode: int = 0  # what chmod sets
    start: int = 0
    end: int = 0
    error: Optional[str] = None
    result: object = None

    def changes(self):
        return self.what in CHANGES and self.error in (None, UNKNOWN)


class Node(NamedTuple):
    kind: str  # "file" or "dir"
    inode: Optional[int]  # None: not known, whoever made it was not told
    links: int = 1
    size: Optional[int] = 0  # in tokens; None: whatever
    mode: int = MODE


class World:
    """Immutable once it is made. `past`: fact -> {(value, until), ...}: who begins by then may still see the value, because
    a change that ended it had not returned."""

    __slots__ = ("facts", "past", "done")

    def __init__(self, facts, past, done):
        self.facts, self.past, self.done = facts, past, done

    def key(self):
        return frozenset(self.facts.items()), frozenset(self.past.items()), self.done

    def seen(self, fact, since):
        """Every value of it that a call may see that began then."""
        past, now = self.past.get(fact), self.facts.get(fact)
        return [now] + [value for value, until in past if until >= since] if past else [now]

    def after(self, call, changes):
        facts, past = self.facts.copy(), self.past.copy()
        for entry in entries_used(self.facts, call, changes):
            if entry in past:
                past[entry] = frozenset((old, min(until, call.end)) for old, until in past[entry])
        for fact, value in changes.items():
            if fact in facts or isinstance(fact, tuple):
                now, until = facts.get(fact), {}
                for old, last in past.get(fact, ()):
                    for seen, end in ((old, min(last, call.end)), (beside(old, now, value), last)):
                        until[seen] = max(end, until.get(seen, 0))
                until[now] = max(call.end, until.get(now, 0))
                until.pop(value, None)
                past[fact] = frozenset(until.items())
            if value is None:
                facts.pop(fact, None)
            else:
                facts[fact] = value
        return World(facts, past, self.done | {call.number})

    def later(self, returned, pending):
        """When that call has returned and these go on: without what matters to nobody any more, so that fewer differ."""
        if not self.past and returned.number not in self.done:
            return self
        past = {}
        for fact, old in self.past.items():
            if old := frozenset(filter(None, (outlived(fact, value, until, returned.end, pending) for value, until in old))):
                past[fact] = old
        facts, named = self.facts, None
        for node in [fact for fact, value in facts.items() if isinstance(value, Node) and not value.links]:
            if named is None:
                facts = facts.copy()
                named = {value for fact, old in past.items() if isinstance(fact, tuple) for value, _ in old}
            if node not in named:
                for fact in (node, -node):
                    facts.pop(fact, None)
                    past.pop(fact, None)
        return World(facts, past, self.done - {returned.number})


def entries_used(facts, call, changes):
    """The entries on each path of the call that currently leads to something that the call changes. A mount may have
    resolved a path by an outdated entry instead; such a change is ordered before the rename, and confirms nothing."""
    for path in (call.path, call.other):
        entries, node = [], ROOT
        for name in path:
            entries.append((node, name))
            node = facts.get(entries[-1])
        if entries and (entries[-1] in changes or node in changes):
            yield from entries


def beside(old, now, value):
    """What may still be seen of an old value when another change, from `now` to `value`, has returned: the attributes, or
    the tokens, that this one has left alone."""
    if isinstance(value, Node) and isinstance(old, Node) and isinstance(now, Node):
        return Node(*(before if was == new else new for before, was, new in zip(old, now, value)))
    if not isinstance(value, tuple) or not isinstance(old, tuple) or not isinstance(now, tuple) or isinstance(value, Node):
        return value
    count = len(old) if len(now) == len(value) else len(value)
    left = [at < len(now) and now[at] == value[at] and at < len(old) for at in range(min(count, len(value)))]
    return tuple(old[at] if alone else value[at] for at, alone in enumerate(left))


def outlived(fact, value, until, now, pending):
    """How long an old value is to be kept: (value, until), or None. If the change that ended it has returned, only those
    matter that began before, and might have seen it."""
    if until >= now:
        return value, until
    since = max((call.start for call in pending if call.start <= until and may_see(call, fact, value)), default=None)
    return since and (value, since)


def may_see(call, fact, value):
    if isinstance(fact, tuple):
        return call.what == "list" or fact[1] in (BELOW, *call.path, *call.other)
    if fact < 0:
        return call.what == "read" and not call.error and (
            value is None or len(value) == len(call.result) or OVER in call.result or HOLE in call.result or
            any(map(operator.eq, value, call.result)))
    return (call.what in ("stat", "seek", "access") and not call.error) or call.error == "EXDEV"


def beginning():
    """A directory with nothing in it but empty files for each of HELD."""
    facts = {ROOT: Node("dir", None)}
    for node, name in enumerate(HELD, 1 << 50):
        facts.update({(ROOT, name): node, node: Node("file", None), -node: ()})
    return World(facts, {}, frozenset())


BEGINNING = beginning()


# --- where a path leads ---


def folders(world, call, path):
    """The directories in which the last name may have been looked for."""
    found = {ROOT}
    for name in path[:-1]:
        found = {node for folder in found for node in world.seen((folder, name), call.start)
                 if is_kind(world.facts, node, "dir")}
    return found


def places(world, call, path):
    return [(folder, path[-1]) for folder in folders(world, call, path)] if path else []


def nodes(world, call, path):
    if not path:
        return {ROOT}
    return {node for place in places(world, call, path) for node in world.seen(place, call.start) if node is not None}


def touched(world, call):
    """The entries and nodes that decide what becomes of the call, or that it may change."""
    facts = set()
    for path in (call.path, call.other):
        for depth in range(1, len(path) + 1):
            facts.update(places(world, call, path[:depth]))
        for node in nodes(world, call, path):
            facts |= {node, (node, BELOW)}
    if call.what == "list":
        facts.update((ROOT, name) for name in NAMES)
    facts.discard(ROOT)
    return facts


# --- changes: for each way in which it can have happened now, the facts that are new ---


def is_kind(facts, node, kind):
    return node is not None and facts[node].kind == kind


def alive(facts, folder):
    return folder in facts and facts[folder].links > 0


def is_empty(facts, node):
    return (node, BELOW) not in facts


def removed(facts, node):
    """One name less."""
    return {node: facts[node]._replace(links=facts[node].links - 1)}


def new_file(call, place, inode, *tokens):
    return {place: call.number, call.number: Node("file", inode, 1, len(tokens)), -call.number: tokens}


def create(world, call):
    for place in places(world, call, call.path):
        if place not in world.facts and alive(world.facts, place[0]):
            yield new_file(call, place, call.result)


def mkdir(world, call):
    for place in places(world, call, call.path):
        if place not in world.facts and alive(world.facts, place[0]):
            yield {place: call.number, call.number: Node("dir", None)}


def replace(world, call):
    """A new file, already written, is moved into the place."""
    for place in places(world, call, call.path):
        old = world.facts.get(place)
        if alive(world.facts, place[0]) and not is_kind(world.facts, old, "dir"):
            yield {**(removed(world.facts, old) if old else {}), **new_file(call, place, call.result, call.token)}


def set_key(world, call):
    for place in places(world, call, call.path):
        node = world.facts.get(place)
        if node is None and alive(world.facts, place[0]):
            yield new_file(call, place, None, call.token)
        elif is_kind(world.facts, node, "file"):
            yield written(world.facts, node, (call.token,))


def written(facts, node, tokens):
    return {node: facts[node]._replace(size=len(tokens)), -node: tokens}


def rewrite(tokens_after):
    """By the node that the path led to, which may have lost its name meanwhile."""

    def changes(world, call):
        dead = {}
        for node in nodes(world, call, call.path):
            if alive(world.facts, node) and is_kind(world.facts, node, "file"):
                yield written(world.facts, node, tokens_after(world.facts[-node], call))
            elif is_kind(world.facts, node, "file"):
                dead |= {node: world.facts[node]._replace(size=None), -node: None}
        if dead:
            yield dead

    return changes


def chmod(world, call):
    for node in nodes(world, call, call.path):
        yield {node: world.facts[node]._replace(mode=call.mode)} if is_kind(world.facts, node, "file") else {}


def unlink(world, call):
    for place in places(world, call, call.path):
        node = world.facts.get(place)
        if is_kind(world.facts, node, "file"):
            yield {place: None, **removed(world.facts, node)}


def rmdir(world, call):
    for place in places(world, call, call.path):
        node = world.facts.get(place)
        if is_kind(world.facts, node, "dir") and is_empty(world.facts, node):
            yield {place: None, **removed(world.facts, node)}


def link(world, call):
    for node in nodes(world, call, call.path):
        for place in places(world, call, call.other):
            value = world.facts.get(node)
            if value and value.kind == "file" and value.links and place not in world.facts and alive(world.facts, place[0]):
                yield {place: node, node: value._replace(links=value.links + 1)}


def rename(world, call):
    facts = world.facts
    if nodes(world, call, call.path) & nodes(world, call, call.other):
        yield {}  # two names of one file: nothing happens
    for source in places(world, call, call.path):
        for target in places(world, call, call.other):
            node, old = facts.get(source), facts.get(target)
            if node is None or node == old or not alive(facts, target[0]) or node == target[0]:
                continue
            if old is None:
                yield {source: None, target: node}
            elif facts[node].kind == facts[old].kind and is_empty(facts, old):
                yield {source: None, target: node, **removed(facts, old)}


CHANGES = {
    "create": create,
    "mkdir": mkdir,
    "replace": replace,
    "set": set_key,
    "write": rewrite(lambda tokens, call: (call.token,) + tokens[1:]),
    "append": rewrite(lambda tokens, call: tokens + (call.token,)),
    "truncate": rewrite(lambda tokens, call: ()),
    "chmod": chmod,
    "unlink": unlink,
    "rmdir": rmdir,
    "link": link,
    "rename": rename,
}


# --- what is seen: does the world explain it? ---


def stat(world, call):
    return any(may_show(world.seen(node, call.start), call.result) for node in nodes(world, call, call.path))


def may_show(seen, shown):
    seen = list(filter(None, seen))
    if not seen or seen[0].kind != shown.kind or seen[0].inode not in (None, shown.inode):
        return False
    return shown.kind == "dir" or all(value in before or None in before
                                      for value, before in zip(shown[2:], zip(*(node[2:] for node in seen))))


def seek(world, call):
    """To the end."""
    return any(before is not None and before.size in (None, call.result)
               for node in nodes(world, call, call.path) for before in world.seen(node, call.start))


def access(world, call):
    """Was a user let in who is not the owner, but of the group?"""
    return any(before is not None and bool(before.mode & 0o040) == call.result
               for node in nodes(world, call, call.path) for before in world.seen(node, call.start))


def read(world, call):
    return any(may_read(world.seen(-node, call.start), call.result) for node in nodes(world, call, call.path))


def may_read(seen, result):
    """Where the length is that of before and the bytes are those of after, there are holes at the end."""
    if result and result[-1] is OVER:
        return may_read(seen, result[:-1]) or may_read(seen, result[:-1] + (ANY,))
    if None in seen or result in seen:
        return True
    return any(len(tokens) == len(result) for tokens in seen) and all(
        token is ANY or any((tokens[at] if at < len(tokens) else HOLE) == token for tokens in seen)
        for at, token in enumerate(result))


def names(world, call):
    """Each name for itself: what comes or goes while a listing is made may show or not."""
    return any(all((name in call.result) in {node is not None for node in world.seen((folder, name), call.start)}
                   for name in (NAMES if folder == ROOT else (BELOW,)))
               for folder in nodes(world, call, call.path) if is_kind(world.facts, folder, "dir"))


SIGHTS = {"stat": stat, "seek": seek, "access": access, "read": read, "list": names}


# --- errors ---


def kinds_of(world, call, place):
    """What may have been found there."""
    for node in world.seen(place, call.start):
        if node is None or node not in world.facts or not world.facts[node].links:
            yield "none"
        if node is not None and node in world.facts:
            yield world.facts[node].kind
            if any(before and before.links > 1 for before in world.seen(node, call.start)):
                yield "linked"
            if any(below is not None for below in world.seen((node, BELOW), call.start)):
                yield "full"


def found(world, call, path):
    """All that may have been found on the way to a path."""
    sights = set()
    for depth in range(1, len(path)):
        for place in places(world, call, path[:depth]):
            sights |= {kind + " on the way" for kind in kinds_of(world, call, place)}
    for place in places(world, call, path):
        sights.update(kinds_of(world, call, place))
    return sights


MAKES = {"create", "mkdir", "replace", "set"}
# What must have been found, at the path or (+) at the other; any of them will do.
EXPLAINED_BY = {
    "ENOENT": {"none", "none on the way", "+none on the way"},
    "ESTALE": {"none", "none on the way", "+none", "+none on the way"},
    "EEXIST": {"+file", "+dir"},
    "ENOTEMPTY": {"full", "+full"},
    "EISDIR": {"dir", "+dir"},
    "ENOTDIR": {"file", "+file", "file on the way", "+file on the way"},
    "EPERM": {"dir"},
}
# Between shards (shards.py says whether it was): a file with one name is renamed all the same.
APART = {"rename": {"dir", "linked"}, "link": {"dir", "file"}}
EXPLAINED_FOR_MAKES = {**EXPLAINED_BY, "ENOENT": {"none on the way"}, "EEXIST": {"file", "dir"}}


def error(world, call):
    reasons = (EXPLAINED_FOR_MAKES if call.what in MAKES else EXPLAINED_BY).get(call.error)
    if call.error == "EXDEV":
        reasons = APART.get(call.what)
    if reasons is None:
        return call.error == "EINVAL" and call.what == "rename"  # below itself
    sights = found(world, call, call.path) | {"+" + sight for sight in found(world, call, call.other)}
    return not reasons.isdisjoint(sights)


def explains(world, call):
    """Of a call that changed nothing."""
    return error(world, call) if call.error else SIGHTS[call.what](world, call)
