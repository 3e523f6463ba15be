"""The reference model of the coherence checker: a small file system in dictionaries, with the rules for what each call
may modify and observe.

A `State` is one possible outcome of the calls so far. It consists of facts:

    (directory, name) -> inode    a directory entry; absent if the name does not exist
    inode -> Inode                the attributes; inodes are positive numbers
    -inode -> tokens              the contents, as a tuple of tokens; each write stores a unique token;
                                  absent if unknown, because the file was written after its last unlink

A mutation takes effect atomically at some instant during its call. Observations are checked fact by fact: the observed
value must have been current at some time during the call, or have been replaced by a mutation that had not yet returned
when the call started. So once a mutation has returned, no call may see the old value (CONSISTENCY in kvfs(8)). While
the mutation is in progress, one call may see the new value and a later call the old one. The guarantee also holds by
key: once a mutation has returned, its path must lead to the modified inode, even if the rename or create that produced
the path has not returned yet (`entries_used`).

Each attribute is a separate fact. The files are small, so a read(2) must return one whole value, except that a kernel
exposes a local write before it completes (see `mask_local_writes` in search.py).
"""
from typing import NamedTuple, Optional

ROOT = 0
NAMES = ("a", "b", "c", "d")
BELOW = "x"  # the only name in directories other than the root
HELD = ("e", "f")  # files that exist from the start and are never renamed, so workers can keep them open
BYTES = 8  # size of a token
MODE = 0o644  # mode of a new file
DIR_MODE = 0o755  # mode of a round's new directory
VIA = "via"  # in runs with spread directories: a directory of symlinks to the round's other names
UP = "up"  # the symlink in VIA to the round's directory
HOLE = b"\0" * BYTES
ANY = None  # in a read's result: a token that reveals nothing about the store
OVER = 0  # like ANY, but at the end of the result, where the store may have no token yet
UNKNOWN = "UNKNOWN"  # the error of a call without a reply, which may take effect at any time


def is_prefix(round_name):
    """Returns whether the round has no directory, and instead uses its name as a prefix for keys in the root or in
    a directory that several rounds share."""
    return round_name.endswith("-")


def key_in(round_name, path):
    if is_prefix(round_name):
        return round_name + "/".join(path) if path else round_name.rpartition("/")[0]
    return "/".join((round_name,) + path)


class Call(NamedTuple):
    """A completed call. `number` is positive and unique. Times are CLOCK_MONOTONIC, in nanoseconds."""

    number: int
    who: str
    what: str
    path: tuple
    other: tuple = ()
    token: Optional[bytes] = None  # the token that the call writes
    mode: int = 0  # the mode that chmod sets
    start: int = 0
    end: int = 0
    error: Optional[str] = None
    result: object = None
    variant: str = ""  # how the call reaches its path, which must not affect the result

    def is_mutation(self):
        return self.what in MUTATIONS and self.error in (None, UNKNOWN)


class Inode(NamedTuple):
    kind: str  # "file" or "dir"
    inode: Optional[int]  # None if unknown, because the creating call did not return it
    links: int = 1
    size: Optional[int] = 0  # in tokens; None if unknown
    mode: int = MODE


class Directory(NamedTuple):
    """The attributes of the round's directory."""

    mode: int
    subdirs: int  # among NAMES, according to the link count
    mtime_ns: int  # checked by mtime.py


class State:
    """An immutable state of the model.

    `past` maps a fact to a set of (value, until) pairs. A call that starts no later than `until` may still see the
    value, because the mutation that replaced it had not returned yet.
    """

    __slots__ = ("facts", "past", "done")

    def __init__(self, facts, past, done):
        self.facts, self.past, self.done = facts, past, done

    def key(self):
        return frozenset(self.facts.items()), frozenset(self.past.items()), self.done

    def seen(self, fact, since):
        """Returns every value of the fact that a call may see if it started at `since`."""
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
                    for seen, end in ((old, min(last, call.end)), (still_visible(old, now, value), last)):
                        until[seen] = max(end, until.get(seen, 0))
                until[now] = max(call.end, until.get(now, 0))
                until.pop(value, None)
                past[fact] = frozenset(until.items())
            if value is None:
                facts.pop(fact, None)
            else:
                facts[fact] = value
        return State(facts, past, self.done | {call.number})

    def pruned(self, returned, pending):
        """Returns the state after the call `returned` has completed. Drops old values that no pending call can see, so
        that equivalent states compare equal."""
        if not self.past and returned.number not in self.done:
            return self
        past = {}
        for fact, old in self.past.items():
            if old := frozenset(filter(None, (retained(fact, value, until, returned.end, pending) for value, until in old))):
                past[fact] = old
        facts, named = self.facts, None
        for inode in [fact for fact, value in facts.items() if isinstance(value, Inode) and not value.links]:
            if named is None:
                facts = facts.copy()
                named = {value for fact, old in past.items() if isinstance(fact, tuple) for value, _ in old}
            if inode not in named:
                for fact in (inode, -inode):
                    facts.pop(fact, None)
                    past.pop(fact, None)
        return State(facts, past, self.done - {returned.number})


def entries_used(facts, call, changes):
    """Yields the entries on each path of the call that currently leads to something that the call modifies.

    A mount may have resolved a path through a stale entry instead. Such a mutation is ordered before the rename, and
    confirms no entry.
    """
    for path in (call.path, call.other):
        entries, inode = [], ROOT
        for name in path:
            entries.append((inode, name))
            inode = facts.get(entries[-1])
        if entries and (entries[-1] in changes or inode in changes):
            yield from entries


def still_visible(old, now, value):
    """Returns the part of an old value that stays visible after a mutation from `now` to `value` has returned: the
    attributes or tokens that this mutation did not modify."""
    if isinstance(value, Inode) and isinstance(old, Inode) and isinstance(now, Inode):
        return Inode(*(before if was == new else new for before, was, new in zip(old, now, value)))
    if not isinstance(value, tuple) or not isinstance(old, tuple) or not isinstance(now, tuple) or isinstance(value, Inode):
        return value
    count = len(old) if len(now) == len(value) else len(value)
    left = [at < len(now) and now[at] == value[at] and at < len(old) for at in range(min(count, len(value)))]
    return tuple(old[at] if alone else value[at] for at, alone in enumerate(left))


def retained(fact, value, until, now, pending):
    """Returns (value, until) if an old value must be kept, or else None.

    Once the mutation that replaced the value has returned, the value matters only to pending calls that started earlier
    and could have seen it.
    """
    if until >= now:
        return value, until
    since = max((call.start for call in pending if call.start <= until and may_see(call, fact, value)), default=None)
    return since and (value, since)


def may_see(call, fact, value):
    if isinstance(fact, tuple):
        return call.what in ("list", "stat_dir") or fact[1] in (BELOW, *call.path, *call.other)
    if fact < 0:
        return call.what == "read" and not call.error and (
            value is None or len(value) == len(call.result) or OVER in call.result)
    return (call.what in ("stat", "stat_dir", "seek", "access") and not call.error) or call.error == "EXDEV"


def initial_state():
    """Returns the initial state: a directory that contains only an empty file for each name in HELD."""
    facts = {ROOT: Inode("dir", None, mode=DIR_MODE)}
    for inode, name in enumerate(HELD, 1 << 50):
        facts.update({(ROOT, name): inode, inode: Inode("file", None), -inode: ()})
    return State(facts, {}, frozenset())


INITIAL_STATE = initial_state()


# --- path resolution ---


def parents(state, call, path):
    """Returns the directories in which the path's last name may have been looked up."""
    found = {ROOT}
    for name in path[:-1]:
        found = {inode for parent in found for inode in state.seen((parent, name), call.start)
                 if is_kind(state.facts, inode, "dir")}
    return found


def dentries(state, call, path):
    return [(parent, path[-1]) for parent in parents(state, call, path)] if path else []


def inodes(state, call, path):
    if not path:
        return {ROOT}
    return {inode for dentry in dentries(state, call, path) for inode in state.seen(dentry, call.start) if inode is not None}


def facts_used(state, call):
    """Returns the entries and inodes that determine the call's result, or that the call may modify."""
    facts = set()
    for path in (call.path, call.other):
        for depth in range(1, len(path) + 1):
            facts.update(dentries(state, call, path[:depth]))
        for inode in inodes(state, call, path):
            facts |= {inode, (inode, BELOW)}
            if call.error == "EXDEV":
                facts.update(filter(None, state.seen((inode, BELOW), call.start)))
    if call.what in ("list", "stat_dir"):
        facts.update((ROOT, name) for name in NAMES)
    if call.what not in ("stat_dir", "chmod_dir"):
        facts.discard(ROOT)
    return facts


# --- mutations: each function yields the new facts for every way in which the call can take effect now ---


def is_kind(facts, inode, kind):
    return inode is not None and facts[inode].kind == kind


def alive(facts, parent):
    return parent in facts and facts[parent].links > 0


def is_empty(facts, inode):
    return (inode, BELOW) not in facts


def unlinked(facts, inode):
    """Returns the update that decrements the link count."""
    return {inode: facts[inode]._replace(links=facts[inode].links - 1)}


def new_file(call, dentry, inode, *tokens):
    return {dentry: call.number, call.number: Inode("file", inode, 1, len(tokens)), -call.number: tokens}


def create(state, call):
    for dentry in dentries(state, call, call.path):
        if dentry not in state.facts and alive(state.facts, dentry[0]):
            yield new_file(call, dentry, call.result)


def mkdir(state, call):
    for dentry in dentries(state, call, call.path):
        if dentry not in state.facts and alive(state.facts, dentry[0]):
            yield {dentry: call.number, call.number: Inode("dir", None)}


def replace(state, call):
    """A new file that has already been written is renamed to the path."""
    for dentry in dentries(state, call, call.path):
        old = state.facts.get(dentry)
        if alive(state.facts, dentry[0]) and not is_kind(state.facts, old, "dir"):
            yield {**(unlinked(state.facts, old) if old else {}), **new_file(call, dentry, call.result, call.token)}


def set_key(state, call):
    for dentry in dentries(state, call, call.path):
        inode = state.facts.get(dentry)
        if inode is None and alive(state.facts, dentry[0]):
            yield new_file(call, dentry, None, call.token)
        elif is_kind(state.facts, inode, "file"):
            yield written(state.facts, inode, (call.token,))


def written(facts, inode, tokens):
    return {inode: facts[inode]._replace(size=len(tokens)), -inode: tokens}


def rewrite(tokens_after):
    """Returns the mutation for a call that modifies the resolved inode, which may have been unlinked in between."""

    def changes(state, call):
        dead = {}
        for inode in inodes(state, call, call.path):
            if alive(state.facts, inode) and is_kind(state.facts, inode, "file"):
                yield written(state.facts, inode, tokens_after(state.facts[-inode], call))
            elif is_kind(state.facts, inode, "file"):
                dead |= {inode: state.facts[inode]._replace(size=None), -inode: None}
        if dead:
            yield dead

    return changes


def chmod(state, call):
    for inode in inodes(state, call, call.path):
        yield {inode: state.facts[inode]._replace(mode=call.mode)} if is_kind(state.facts, inode, "file") else {}


def chmod_dir(state, call):
    yield {ROOT: state.facts[ROOT]._replace(mode=call.mode)}


def unlink(state, call):
    for dentry in dentries(state, call, call.path):
        inode = state.facts.get(dentry)
        if is_kind(state.facts, inode, "file"):
            yield {dentry: None, **unlinked(state.facts, inode)}


def rmdir(state, call):
    for dentry in dentries(state, call, call.path):
        inode = state.facts.get(dentry)
        if is_kind(state.facts, inode, "dir") and is_empty(state.facts, inode):
            yield {dentry: None, **unlinked(state.facts, inode)}


def link(state, call):
    for inode in inodes(state, call, call.path):
        for dentry in dentries(state, call, call.other):
            value = state.facts.get(inode)
            if value and value.kind == "file" and value.links and dentry not in state.facts and alive(state.facts, dentry[0]):
                yield {dentry: inode, inode: value._replace(links=value.links + 1)}


def rename(state, call):
    facts = state.facts
    if inodes(state, call, call.path) & inodes(state, call, call.other):
        yield {}  # two links to one file: the rename does nothing
    for source in dentries(state, call, call.path):
        for target in dentries(state, call, call.other):
            inode, old = facts.get(source), facts.get(target)
            if inode is None or inode == old or not alive(facts, target[0]) or inode == target[0]:
                continue
            if old is None:
                yield {source: None, target: inode}
            elif facts[inode].kind == facts[old].kind and is_empty(facts, old):
                yield {source: None, target: inode, **unlinked(facts, old)}


MUTATIONS = {
    "create": create,
    "mkdir": mkdir,
    "replace": replace,
    "set": set_key,
    "write": rewrite(lambda tokens, call: (call.token,) + tokens[1:]),
    "append": rewrite(lambda tokens, call: tokens + (call.token,)),
    "truncate": rewrite(lambda tokens, call: ()),
    "chmod": chmod,
    "chmod_dir": chmod_dir,
    "unlink": unlink,
    "rmdir": rmdir,
    "link": link,
    "rename": rename,
}


# --- observations: each function returns whether the state explains the call's result ---


def stat(state, call):
    return any(may_show(state.seen(inode, call.start), call.result) for inode in inodes(state, call, call.path))


def may_show(seen, shown):
    seen = list(filter(None, seen))
    if not seen or seen[0].kind != shown.kind or seen[0].inode not in (None, shown.inode):
        return False
    return shown.kind == "dir" or all(value in before or None in before
                                      for value, before in zip(shown[2:], zip(*(inode[2:] for inode in seen))))


def stat_dir(state, call):
    """Checks the mode and the link count. The count may be too high, because both shards of a migration count a
    subdirectory until the source has purged it. spread.py checks that it becomes exact."""
    least = sum({"none", "file"}.isdisjoint(kinds_of(state, call, (ROOT, name))) for name in NAMES)
    return (call.result.subdirs is None or least <= call.result.subdirs) and any(
        before.mode == call.result.mode for before in state.seen(ROOT, call.start))


def seek(state, call):
    """Checks a seek to the end of the file."""
    return any(before is not None and before.size in (None, call.result)
               for inode in inodes(state, call, call.path) for before in state.seen(inode, call.start))


def access(state, call):
    """Checks whether a member of the file's group, other than the owner, was allowed to open it."""
    return any(before is not None and bool(before.mode & 0o040) == call.result
               for inode in inodes(state, call, call.path) for before in state.seen(inode, call.start))


def read(state, call):
    return any(may_read(state.seen(-inode, call.start), call.result) for inode in inodes(state, call, call.path))


def may_read(seen, result):
    """Returns whether `result` is one whole value among those that the read may see."""
    if result and result[-1] is OVER:
        return may_read(seen, result[:-1]) or may_read(seen, result[:-1] + (ANY,))
    return None in seen or any(
        len(tokens) == len(result) and all(token in (ANY, stored) for token, stored in zip(result, tokens)) for tokens in seen)


def listing(state, call):
    """Checks each name separately: an entry created or removed during a listing may or may not appear."""
    return any(all((name in call.result) in {inode is not None for inode in state.seen((parent, name), call.start)}
                   for name in (NAMES if parent == ROOT else (BELOW,)))
               for parent in inodes(state, call, call.path) if is_kind(state.facts, parent, "dir"))


OBSERVATIONS = {"stat": stat, "stat_dir": stat_dir, "seek": seek, "access": access, "read": read, "list": listing}


# --- errors ---


def kinds_of(state, call, dentry):
    """Yields each kind of inode that a lookup of this entry may have found."""
    for inode in state.seen(dentry, call.start):
        if inode is None or inode not in state.facts or not state.facts[inode].links:
            yield "none"
        if inode is not None and inode in state.facts:
            yield state.facts[inode].kind
            if any(before and before.links > 1 for before in state.seen(inode, call.start)):
                yield "linked"
            if any(below is not None for below in state.seen((inode, BELOW), call.start)):
                yield "full"
            if not {"dir", "linked"}.isdisjoint(kinds_below(state, call, inode)):
                yield "may hold a link"


def kinds_below(state, call, inode):
    for below in state.seen((inode, BELOW), call.start):
        for facts in state.seen(below, call.start) if below is not None else ():
            if facts:
                yield "linked" if facts.kind == "file" and facts.links > 1 else facts.kind


def lookup_results(state, call, path):
    """Returns everything that may have been found while the path was resolved."""
    results = set()
    for depth in range(1, len(path)):
        for dentry in dentries(state, call, path[:depth]):
            results |= {kind + " on the way" for kind in kinds_of(state, call, dentry)}
    for dentry in dentries(state, call, path):
        results.update(kinds_of(state, call, dentry))
    return results


CREATES = {"create", "mkdir", "replace", "set"}
# For each error, the lookup results that explain it; any one is enough. "+" marks a result for the second path.
EXPLAINED_BY = {
    "ENOENT": {"none", "none on the way", "+none on the way"},
    "ESTALE": {"none", "none on the way", "+none", "+none on the way"},
    "EEXIST": {"+file", "+dir"},
    "ENOTEMPTY": {"full", "+full"},
    "EISDIR": {"dir", "+dir"},
    "ENOTDIR": {"file", "+file", "file on the way", "+file on the way"},
    "EPERM": {"dir"},
}
# The same for EXDEV; shards.py checks that the call crossed shards. Only hard links prevent such a rename.
EXPLAINED_FOR_EXDEV = {"rename": {"may hold a link", "linked"}, "link": {"dir", "file"}}
EXPLAINED_FOR_CREATES = {**EXPLAINED_BY, "ENOENT": {"none on the way"}, "EEXIST": {"file", "dir"}}


def error(state, call):
    reasons = (EXPLAINED_FOR_CREATES if call.what in CREATES else EXPLAINED_BY).get(call.error)
    if call.error == "EXDEV":
        reasons = EXPLAINED_FOR_EXDEV.get(call.what)
    if reasons is None:
        return call.error == "EINVAL" and call.what == "rename"  # a rename into the source's own subtree
    results = lookup_results(state, call, call.path) | {"+" + result for result in lookup_results(state, call, call.other)}
    return not reasons.isdisjoint(results)


def explains(state, call):
    """Returns whether the state explains a call that modified nothing."""
    return error(state, call) if call.error else OBSERVATIONS[call.what](state, call)
