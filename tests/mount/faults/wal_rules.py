"""Checks the rules of kvcore/locks/wal_index.h with real SQLite, by forcing the orders of events that need them.

Usage: wal_rules.py DIRECTORY HOST:PORT CHECK [ARGUMENT...]

The mounts are created in DIRECTORY. Each case has its own database and its own host A, which suffers the fault. All
cases share host B, which stays connected.
"""
import concurrent.futures
import contextlib
import itertools
import mmap
import signal
import sys
import traceback

from wal_rules_hosts import Host, Program, expect, wait_until
from wal_rules_program import ROWS

DIRECTORY, ADDRESS, CHECK, *ARGUMENTS = sys.argv[1:]
NODE = tuple(ADDRESS.split(":"))
PARALLEL_CASES = 20
FIRST_BLOCK_FRAMES = 4062  # HASHTABLE_NPAGE_ONE in SQLite's wal.c
IO_ERROR = "error: disk I/O error"
SIGBUS = f"exit status {-signal.SIGBUS}"
WRITE_UNLOCK = "unlock 120"
MARKS = range(4)
STALE_READ_S = 0.5  # how long a step gets to use stale pages, if it does not wait for their removal

case_numbers = itertools.count()


class Case:
    """The programs `a` and `b` are connected to a database that has one commit, called "first"."""

    def __init__(self, host):
        self.host, self.relay, self.database = host, host.relay, f"db{next(case_numbers)}"
        self.b = self.run(B).do("copy_from", template).do("read")
        self.a = self.run(host).do("flock", "-session").do("commit", "first")
        expect(self.b.call("read"), ["first"])

    def run(self, host):
        return host.run(self.database)

    def await_expiry(self):
        """The node releases all locks of host A together."""
        self.b.do("flock", "-session")

    @contextlib.contextmanager
    def outage(self):
        """The body runs after host A has lost its locks."""
        self.relay.cut()
        self.await_expiry()
        yield
        self.relay.restore()

    def block_notifier(self):
        """Host A then acknowledges recalls but keeps its pages (fsd/leases/recalls.h).

        The notifier drops pages in the order of the recalls, and waits for one of another file that is being read. The
        mount's periodic refresh would drop them too (fsd/request/inode_refresh.h), so its `stat` gets no reply.
        """
        self.b.do("overwrite", "-other")
        reader = self.run(self.host).do("map", "-other")
        self.b.do("overwrite", "-other")
        self.relay.delay("read")
        reader.start("read_mapping")
        wait_until(lambda: self.relay.delayed, "the page is being read")
        self.relay.delay("stat")
        self.b.do("overwrite", "-other")

    def call_with_stale_pages(self, *step):
        """Follows block_notifier, and ends its effect."""
        self.relay.delay(None)
        self.a.start(*step).has_result(STALE_READ_S)
        self.relay.send_delayed()
        return self.a.result()

    def close_last(self):
        expect(self.b.do("close").call("has_wal"), False)

    def verify(self, *allowed):
        """Checks the commits in the index, and then those in the database alone, once all programs have closed it."""
        commits = self.b.call("read")
        expect(commits, *allowed)
        self.a.kill()
        self.b.do("commit", "last").do("close")
        expect(self.b.call("read"), *(names + ["last"] for names in allowed if len(names) >= len(commits)))
        expect(self.b.call("sql", "pragma integrity_check"), [["ok"]])


def create_template(frames):
    """Creates a local database whose WAL has that many frames. Each case starts with a copy."""
    global template
    template = f"{DIRECTORY}/template{frames}"
    Program(template).do("create").do("checkpoint", "truncate").do("fill_wal", frames).kill()


def run_case(function, *arguments, program="kvfs"):
    with Host(DIRECTORY, NODE, program) as host:
        case = Case(host)
        result = function(case, *arguments)
        case.b.kill()
        return result


def run_cases(function, cases):
    """`cases` maps descriptions to arguments. The cases run in parallel, because they mostly wait."""
    assert cases
    with concurrent.futures.ThreadPoolExecutor(PARALLEL_CASES) as pool:
        futures = {name: pool.submit(run_case, function, *arguments) for name, arguments in cases.items()}
    errors = {name: future.exception() for name, future in futures.items() if future.exception()}
    for name, error in errors.items():
        print(f"{name}:", "".join(traceback.format_exception(error)), sep="\n")
    assert not errors, f"{len(errors)} of {len(cases)} cases have failed: {', '.join(errors)}"


# --- a cut at each request of a commit ---

def list_requests(case, rows, extends_index):
    old_bytes = case.a.call("index_bytes")
    case.relay.cut_after(None)
    case.a.do("commit", "cut", rows)
    requests = list(case.relay.requests)
    print("the requests of a commit:", *requests)
    expect(case.a.call("index_bytes") > old_bytes, extends_index)
    return requests


def cut_commit(case, count, rows, fate, action):
    case.relay.cut_after(count)
    case.a.start("commit", "cut", rows)
    wait_until(lambda: not case.relay.is_up.is_set() or case.a.has_result(), "the commit is cut off")
    case.relay.cut()
    is_acknowledged = case.a.has_result()
    if is_acknowledged:
        expect(case.a.result(), None)
    if fate == "dies":
        case.host.die()
    case.await_expiry()

    later = ["other"] if action == "writes" else []
    if action == "closes":
        case.close_last()
    else:
        expect(case.b.call("read"), ["first", "cut"], *([] if is_acknowledged else [["first"]]))
    if later:
        case.b.do("commit", "other", 1)

    if fate == "returns" and not is_acknowledged:
        case.relay.restore()
        is_acknowledged = case.a.result() is None

    # The commit comes last if the cut has preceded its lock. If it has failed, it may still take effect, as in a crash.
    allowed = [["first", "cut", *later], ["first", *later, "cut"]]
    case.verify(*allowed, *([] if is_acknowledged else [["first", *later]]))


def cut_requests(numbered_requests, *arguments):
    run_cases(cut_commit, {f"before request {n} ({method})": (n, *arguments) for n, method in numbered_requests})


def cuts(fate, action):
    rows = 2
    cut_requests(enumerate(run_case(list_requests, rows, False)), rows, fate, action)


def cuts_of_growth(fate, action):
    """The commit "first" has three frames, and the next one does not fit into the first block of the index."""
    create_template(FIRST_BLOCK_FRAMES - 6)
    rows = 8
    cut_requests(list(enumerate(run_case(list_requests, rows, True)))[-7:], rows, fate, action)


# --- the rules ---

def commits_in_turn(case):
    commits = ["first"]
    for number, (writer, reader) in enumerate([(case.a, case.b), (case.b, case.a)] * 10):
        commits.append(f"turn{number}")
        writer.do("commit", commits[-1])
        expect(reader.call("read"), commits)
    case.verify(commits)


def stale_writer(case):
    """Rule 1. Host A has a snapshot, and must notice at its write lock that the snapshot is outdated."""
    case.a.do("begin_read")
    case.block_notifier()
    case.b.do("commit", "second")
    expect(case.call_with_stale_pages("finish_commit", "stale", 2), "error: database is locked")
    case.verify(["first", "second"])


def late_read_mark(case):
    """Rule 1. Host A has set a read mark, and writes that page back after host B has committed."""
    case.b.do("begin_read", "old").do("commit", "second")
    case.a.run_until("unlock 125", "read")
    case.relay.cut()
    case.b.do("commit", "third")
    case.relay.restore()
    expect(case.a.resume().result(), ["first", "second"], ["first", "second", "third"])
    case.b.do("close", "old")
    case.verify(["first", "second", "third"])


def early_header(case):
    """Rule 2. The kernel writes the header back before the tables. Host B would cache old pages under that header."""
    case.a.run_until(WRITE_UNLOCK, "commit", "second")
    case.run(case.host).do("write_back_first_page")
    expect(case.b.call("read"), ["first"])
    expect(case.a.resume().result(), None)
    case.verify(["first", "second"])


def failed_frames(case):
    """Rule 2. The frames are buffered, and their write fails after SQLite has written the header."""
    case.a.do("sql", "pragma synchronous = off")
    case.relay.fail_write_of(b"unstored")
    case.a.call("commit", "unstored")
    expect(case.relay.failing_data, None)
    case.verify(["first"])


def unpublished_commit(case, action):
    """Rules 3 and 4. The commit is in the WAL, and SQLite acknowledges it although the unlock fails."""
    case.a.run_until(WRITE_UNLOCK, "commit", "second")
    later = ["other"] if action == "writes" else []
    with case.outage():
        if action == "writes":
            case.b.do("commit", "other")
        else:
            case.close_last()
    expect(case.a.resume().result(), None)
    case.verify(["first", "second", *later])


def unpublished_commit_without_writer(case):
    """Rule 3. A checkpoint takes an old read mark of host A, which thus loses its write lock to no other writer."""
    case.a.do("begin_read", "old").do("commit", "second").run_until(WRITE_UNLOCK, "commit", "third")
    with case.outage():
        expect(case.b.call("checkpoint", "passive"), True)
    expect(case.a.resume().result(), None)
    case.verify(["first", "second", "third"])


def exclusive_mode(case):
    """Rule 4. SQLite changes the index without locking it."""
    case.b.do("close")
    case.a.do("sql", "pragma locking_mode = exclusive").do("commit", "second").do("commit", "third")
    case.a.do("sql", "pragma locking_mode = normal").do("read")
    case.verify(["first", "second", "third"])


def mapped_database(case):
    """Rule 5. After the checkpoint, host A reads from its mapping of the database instead of the WAL."""
    case.b.do("commit", "second", ROWS)
    case.a.do("sql", "pragma mmap_size = 1000000").do("read")
    case.b.do("touch", "-shm")  # host A drops the index now, so that no grant will wait for the notifier
    case.block_notifier()
    expect(case.b.call("checkpoint", "passive"), True)
    expect(case.call_with_stale_pages("read"), ["first", "second"])
    case.verify(["first", "second"])


def occupy_marks(reader, writer):
    """Gives each read mark to a connection of `reader`, with a different snapshot. Returns all commits."""
    commits = ["first"]
    for mark in MARKS:
        commits.append(f"mark{mark}")
        writer.do("commit", commits[-1], 0)
        reader.do("begin_read", mark)
    return commits


def early_checkpoint(case):
    """Rule 6. A checkpoint on host A has read an unpublished header, and has passed the mark that host B then takes."""
    expect(case.a.call("checkpoint", "truncate"), True)

    # The writer has to share the last mark, whose snapshot is too old for host B.
    commits = occupy_marks(case.a, case.a) + ["published"]
    case.a.do("commit", "published", 0).do("sql", "begin immediate")
    for mark in MARKS:
        case.a.do("close", mark)

    case.a.run_until(WRITE_UNLOCK, "finish_commit", "unpublished", ROWS)
    checkpointer = case.run(case.host).run_until("exclusive 127", "checkpoint", "passive")
    case.b.do("begin_read")
    expect(case.a.resume().result(), None)
    expect(checkpointer.resume().result(), False, True)
    expect(case.b.call("end_read"), commits)
    checkpointer.kill()
    case.verify(commits + ["unpublished"])


def read_without_lock(case):
    """Rule 7. A process that has all read marks gets the new header in a page fault, without a grant."""
    commits = occupy_marks(case.a, case.b)
    expect(case.a.do("open", "-shm").call("read"), commits)
    case.block_notifier()
    case.b.do("commit", "unseen", ROWS)
    case.a.do("evict", "-shm", mmap.PAGESIZE)
    expect(case.call_with_stale_pages("read"), commits + ["unseen"])
    case.verify(commits + ["unseen"])


def lost_reader(case, variant):
    """Rule 8. A checkpoint overwrites pages that the reader has yet to read."""
    allowed = [IO_ERROR]
    if variant == "mapped":
        case.a.do("sql", "pragma mmap_size = 1000000")
        allowed.append(SIGBUS)  # a mapping has no other way to report an error
    expect(case.a.call("checkpoint", "truncate"), True)
    case.a.do("begin_read").do("evict", "")

    with case.outage():
        case.b.do("commit", "other", ROWS)
        expect(case.b.call("checkpoint", "truncate"), True)
    if variant == "after_backup":
        case.run(case.host).do("read_files")
    expect(case.a.call("end_read"), *allowed)
    case.verify(["first", "other"])


def lost_readers():
    run_cases(lost_reader, {variant: [variant] for variant in ("alone", "after_backup", "mapped")})


def killed_checkpoint(case):
    """Rule 9. The checkpoint has changed the database, so no older snapshot may be opened again."""
    case.a.run_until("unlock 123", "checkpoint", "passive").kill()
    expect(case.b.call("unattempted_frames"), 0)
    case.verify(["first"])


# --- connections without the in-use lock, and other resets ---

def read_beside_commit(case, commits):
    """Host A has set a read mark in its page when host B commits. Returns A's result and all commits."""
    case.b.do("begin_read", "old").do("commit", "before")
    case.a.run_until("unlock 125", "read")
    case.b.do("commit", "beside")
    result = case.a.resume().result()
    case.b.do("close", "old")
    return result, commits + ["before", "beside"]


def share_database(case, commits):
    result, commits = read_beside_commit(case, commits)
    expect(result, commits, commits[:-1])
    case.a.do("commit", "own")
    case.verify(commits + ["own"])


def unlocked_index(case):
    case.a.do("unlock_index")
    share_database(case, ["first"])


def forked(case):
    case.a.fork()
    share_database(case, ["first"])


def forked_last_close(case):
    """Rule 4. The child has no lock on the index, and must not checkpoint by an old header and then delete the WAL."""
    expect(case.b.call("checkpoint", "truncate"), True)  # so the child reads under lock 0, like a read-only connection
    case.a.fork().do("read")
    case.block_notifier()
    case.b.do("commit", "second").kill()
    case.b = case.run(B)
    expect(case.call_with_stale_pages("close"), None)
    expect(case.b.call("has_wal"), False)
    case.verify(["first", "second"])


def neighbour_of_unlocked_writer(case):
    """The host's only in-use lock is granted in the middle of another process's commit."""
    case.a.do("unlock_index").run_until(WRITE_UNLOCK, "commit", "second")
    case.run(case.host).do("read").kill()
    expect(case.a.resume().result(), None)
    case.verify(["first", "second"])


def copy_in_transaction(case):
    """The writer finds its uncommitted frames through the tables, which a reader's grant drops from the cache."""
    case.a.do("sql", "pragma cache_size = 2").do("sql", "begin immediate").do("unlock_index")
    case.a.do("sql", "update pages set counter = counter + 1")
    expect(case.run(case.host).call("read"), ["first"])
    case.a.do("sql", f"insert into commits values ('second', {ROWS})")
    expect(case.a.call("end_read"), ["first", "second"])
    case.verify(["first", "second"])


def update_without_tables(program):
    """Changes each row twice, and commits. In between, the kernel drops the tables that locate the spilled frames."""
    for step in [("sql", "pragma cache_size = 2"), ("sql", "update pages set counter = counter + 2"), ("write_back",),
                 ("evict_tables",), ("sql", "update pages set counter = counter - 1"),
                 ("sql", f"insert into commits values ('second', {ROWS})"), ("sql", "commit")]:
        if isinstance(result := program.call(*step), str):
            return result
    return None


def copy_in_exclusive_mode(case):
    """The lock on the database is the only one that guards the index."""
    case.b.do("close")
    case.a.do("sql", "pragma locking_mode = exclusive").do("commit", "before").do("unlock_database").do("unlock_index")
    expect(update_without_tables(case.a.do("sql", "begin immediate")), None)
    expect(case.a.call("read"), ["first", "before", "second"])
    case.a.do("close")
    case.verify(["first", "before", "second"])


def fork_in_transaction(case, neighbour="idle"):
    """Rule 10. The write lock ends with the parent. That of another process on the host does not count."""
    case.a.do("sql", "begin immediate").fork()
    other = case.run(case.host).do("sql", "begin immediate" if neighbour == "writes" else "select 1")
    expect(update_without_tables(case.a), IO_ERROR)
    other.kill()
    assert "the process lacks its lock" in case.host.read_log()

    case.a.do("commit", "again")
    case.verify(["first", "again"])


def fork_beside_parent(case):
    """Rule 10. The parent has the write lock, but may exit at any moment."""
    case.a.do("sql", "begin immediate").fork(parent_stays=True)
    expect(update_without_tables(case.a), IO_ERROR)
    case.a.kill()
    case.verify(["first"])


def fork_in_exclusive_mode(case):
    """Rule 10. The child's close must not copy frames by its tables either, and then delete the WAL."""
    case.b.do("close")
    case.a.do("sql", "pragma locking_mode = exclusive").do("commit", "before").fork()
    expect(update_without_tables(case.a.do("sql", "begin immediate")), IO_ERROR)
    expect(case.a.do("close").call("has_wal"), True)
    case.verify(["first", "before"])


def other_thread(case):
    """Rule 10. A lock belongs to all threads of its process."""
    case.a.do("in_thread", "commit", "second")
    expect(case.a.call("in_thread", "checkpoint", "truncate"), True)
    case.verify(["first", "second"])


def restored_database(case):
    """Rule 10 does not apply to a program that writes a copy over an open database."""
    expect(case.a.call("checkpoint", "truncate"), True)
    case.run(case.host).do("rewrite_database")
    case.verify(["first"])


def reset_beside_unlocked(case):
    """Host B finds the index unused, and resets it between two transactions of host A."""
    case.a.do("unlock_index")
    case.b.do("close").do("commit", "second")
    share_database(case, ["first", "second"])


def overwritten_index(case):
    """Host A still has the file open when it stops being an index, and must read it unchanged."""
    data = [ord("x")] * mmap.PAGESIZE
    case.a.do("unlock_index")
    expect(case.b.do("close").call("try_write_index", data), True)
    expect(case.a.do("map", "-shm").call("mapped_start"), data)


def other_reset(case, reset_bytes):
    """Host A has the turn from its reset on, before it writes anything."""
    case.a.do("close")
    case.close_last()
    case.a.do("reset_to", int(reset_bytes)).run_until("the return from shared 128", "read")
    expect(case.b.call("get_mark"), 1)
    case.b.start("read")
    expect([case.a.resume().result(), case.b.result()], [["first"], ["first"]])
    case.b.do("commit", "second")
    share_database(case, ["first", "second"])


def late_magic(case):
    """Without a mark, host A gets its in-use lock before host B writes the magic, and then only reads."""
    case.a.do("close")
    case.close_last()
    case.a.do("set_mark", 0).run_until("the return from shared 128", "read")
    case.b.do("commit", "second")
    expect(case.a.resume().result(), ["first", "second"])
    case.b.do("checkpoint", "truncate").do("commit", "third")
    share_database(case, ["first", "second", "third"])


def restored_index(case):
    """A program writes an old copy over the index. That is harmless only while no connection uses it."""
    restorer = case.run(case.host)
    copy = restorer.call("index_start")
    case.b.do("commit", "second")
    expect(restorer.call("try_write_index", copy), False)
    expect(case.b.call("read"), ["first", "second"])
    case.a.kill()
    case.b.kill()
    expect(restorer.call("try_write_index", copy), True)
    case.b = case.run(B)
    case.verify(["first", "second"])


def whole_page_of_reader(case):
    """For a mount of 0.6.0, which writes whole pages without the in-use lock. The reader may get an error."""
    case.a.do("unlock_index")
    _, commits = read_beside_commit(case, ["first"])
    case.verify(commits)


def whole_pages_of_one_host(case):
    """For the same mount, whose pages are right while no other host uses the database."""
    case.b.kill()
    case.a.do("unlock_index").do("commit", "second").do("read").do("commit", "third")
    expect(case.a.call("checkpoint", "passive"), True)
    case.b = case.run(B)
    case.verify(["first", "second", "third"])


# --- idle connections ---

def idle_connection(case):
    with case.outage():
        case.b.do("commit", "other")
    expect(case.a.call("read"), ["first", "other"])
    case.a.do("commit", "returned")
    case.verify(["first", "other", "returned"])


def commit_after_last_close(case):
    """Host A still has the WAL and the index open that host B has deleted."""
    with case.outage():
        case.close_last()
    return case.a.call("commit", "returned")


def deleted_wal(case):
    assert commit_after_last_close(case) is not None, "the commit was acknowledged"
    case.verify(["first"])


def reopening(case):
    """The close on host A must not delete the new WAL."""
    expect(commit_after_last_close(case), IO_ERROR, "error: locking protocol")
    case.b.do("commit", "other")
    expect(case.a.do("close").call("read"), ["first", "other"])
    case.verify(["first", "other"])


def neighbour_of_lost_connection(case):
    """A connection that has lost its locks stays open, and does not keep other processes on its host from working."""
    case.a.do("begin_read")
    with case.outage():
        case.b.do("commit", "other", ROWS)
        expect(case.b.call("checkpoint", "truncate"), True)
    expect(case.a.call("end_read"), IO_ERROR)
    case.a.call("sql", "rollback")
    neighbour = case.run(case.host).do("commit", "neighbour")
    neighbour.kill()
    case.verify(["first", "other", "neighbour"])


def neighbour_after_lost_database(case):
    """The connection that stays open has lost its lock on the database too, which fences its other files."""
    case.b.do("close")
    with case.outage():
        case.run(B).do("sql", "pragma locking_mode = exclusive").do("commit", "other").kill()
    neighbour = case.run(case.host).do("flock", "-returned").do("commit", "neighbour", ROWS)
    expect(case.b.call("read"), ["first", "other", "neighbour"])
    neighbour.kill()
    case.verify(["first", "other", "neighbour"])


# --- connections without the index ---

def exclusive_from_start(case):
    """Rule 4. Host B appends commits without opening the index, which host A makes look in use when it returns."""
    case.b.do("close")
    with case.outage():
        case.run(B).do("sql", "pragma locking_mode = exclusive").do("commit", "other").kill()
    case.run(case.host).do("flock", "-returned")
    case.b.do("commit", "later")
    expect(case.b.call("read"), ["first", "other", "later"])


def lost_exclusive_connection(case):
    """A connection without the index has only its lock on the database, but writes to the WAL."""
    case.b.do("close")
    case.a.do("close").do("sql", "pragma locking_mode = exclusive").do("commit", "second").do("read")
    with case.outage():
        case.b.do("commit", "other")
    expect(case.a.call("commit", "returned"), IO_ERROR)
    case.verify(["first", "second", "other"])


def lost_exclusive_reader(case):
    """Rule 8. The WAL stays unreadable although another process on host A opens the index."""
    case.b.do("close")
    case.a.do("close").do("sql", "pragma locking_mode = exclusive").do("commit", "second", ROWS)
    case.a.do("sql", "pragma shrink_memory").do("unlock_pending_byte")
    with case.outage():
        expect(case.b.call("checkpoint", "truncate"), True)
        case.b.do("commit", "other", ROWS)
    neighbour = case.run(case.host)
    neighbour.call("read")
    neighbour.do("read_files")
    expect(case.a.call("try_read", "-wal"), False)
    expect(case.a.call("read"), IO_ERROR)


def lost_exclusive_writer(case):
    """A connection that has switched to exclusive mode changes the index without locks, so no other may join it."""
    case.b.do("close")
    case.a.do("sql", "pragma locking_mode = exclusive").do("commit", "second").do("unlock_pending_byte")
    with case.outage():
        case.b.do("commit", "other")
    neighbour = case.run(case.host).do("flock", "-returned")
    expect(neighbour.call("try_in_use_lock"), False)
    expect(neighbour.call("commit", "neighbour"), IO_ERROR)
    case.a.kill()
    neighbour.do("commit", "neighbour").kill()
    case.verify(["first", "second", "other", "neighbour"])


def killed_exclusive_writer(case):
    """Rule 4. The next connection joins the index before the lock of the killed process on it has ended."""
    case.b.do("close")
    case.a.do("sql", "pragma locking_mode = exclusive").do("commit", "second").do("close_database_descriptor")
    expect(case.b.call("read"), ["first", "second"])


def failed_exclusive_lock(case):
    """A connection stays open after it has failed to get the database for itself, and must not exclude other hosts."""
    case.b.do("close")
    with case.outage():
        case.run(B).do("sql", "pragma locking_mode = exclusive").do("commit", "other").kill()
    neighbour = case.run(case.host).do("flock", "-returned").do("read")
    expect(neighbour.call("try_database_lock"), False)
    expect(case.b.call("read"), ["first", "other"])
    case.a.do("close")
    expect(case.b.call("try_database_lock"), False)  # the shared lock remains


def failed_first_lock(case):
    """A program without a shared lock must have no lock after the same failure, or no close would be the last."""
    case.b.do("close")
    with case.outage():
        case.run(B).do("sql", "pragma locking_mode = exclusive").do("commit", "other").kill()
    neighbour = case.run(case.host).do("flock", "-returned")
    expect(neighbour.call("try_database_lock"), False)
    case.a.do("close")
    expect(case.b.call("try_database_lock"), True)


def lost_read_only_reader(case):
    """Rule 8. A read-only connection that finds the index unused locks only one byte of it."""
    case.a.do("close")
    expect(case.b.call("checkpoint", "truncate"), True)
    case.b.kill()
    case.a.do("use_uri", "mode=ro&readonly_shm=1").do("begin_read")
    case.b = case.run(B)
    with case.outage():
        case.b.do("commit", "other", ROWS)
        expect(case.b.call("checkpoint", "passive"), True)
    expect(case.a.call("end_read"), IO_ERROR)


def replaced_database(case):
    """The WAL and the index under these names belong to another database."""
    late = case.run(case.host).run_until("unlock 1073741824", "read")
    case.a.do("close")
    case.b.do("close").do("remove").do("copy_from", template).do("commit", "new")
    expect(late.resume().result(), IO_ERROR)
    expect(case.b.call("read"), ["new"])


def new_database(case):
    """Both programs switch an empty database to WAL mode. Host A has read it when host B starts."""
    first, second = case.host.run("new"), B.run("new")
    first.run_until("exclusive 1073741825", "sql", "pragma journal_mode = wal")
    B.relay.cut_after(None)
    second.start("sql", "pragma journal_mode = wal")
    wait_until(lambda: B.relay.requests.count("lock") >= 2, "host B has requested its locks")
    expect([first.resume().result(), second.result()], [[["wal"]], [["wal"]]])


def long_creation(case):
    """Host B waits once for a transaction on an empty database, and not again for each of SQLite's retries."""
    case.host.run("new").do("sql", "begin immediate")
    second = B.run("new").do("sql", "pragma busy_timeout = 0").do("sql", "select * from sqlite_master")
    B.relay.cut_after(None)
    second.do("sql", "select * from sqlite_master")
    expect(B.relay.requests.count("lock"), 2)


# --- signals ---

def killed_in_unlock(case):
    """The unlock cannot reach the node. The death of its process must not concern the host's other connections."""
    victim = case.run(case.host).run_until(WRITE_UNLOCK, "commit", "killed")
    case.run(case.host).do("write_back")
    case.relay.delay("write")
    victim.resume()
    wait_until(lambda: case.relay.delayed, "the header is being published")
    victim.kill()
    case.relay.delay(None)
    case.relay.send_delayed()
    case.a.do("commit", "survivor")
    case.verify(["first", "killed", "survivor"])


# --- a crash of the daemon at each lock call ---

def prepare_step(case, kind):
    """Returns the step, its result, and the commits that exist after it."""
    if kind == "checkpoint":
        return ("checkpoint", "truncate"), True, ["first"]
    if kind == "restart":
        expect(case.a.call("checkpoint", "passive"), True)  # so the next commit starts the WAL again
    return ("commit", "second"), None, ["first", "second"]


def list_lock_calls(case, kind):
    step, _, _ = prepare_step(case, kind)
    return case.a.do("pause_before", None).do(*step).call("list_lock_calls")


def crash_in_step(case, kind, count):
    step, result, commits = prepare_step(case, kind)
    case.a.run_until(count, *step)
    case.host.crash_daemon()
    expect(case.a.resume().result(), result)
    expect(case.b.call("read"), commits)
    case.a.do("commit", "next")
    case.verify(commits + ["next"])


def crashes(kind):
    calls = run_case(list_lock_calls, kind)
    print("the lock calls:", ", ".join(calls))
    run_cases(crash_in_step, {f"before call {n} ({call})": (kind, n) for n, call in enumerate(calls)})


def one_case(name, *arguments):
    run_case(globals()[name], *arguments)


def one_case_with(program, name):
    """Host A runs that mount program."""
    run_case(globals()[name], program=program)


create_template(0)
with Host(DIRECTORY, NODE) as B:
    globals()[CHECK](*ARGUMENTS)
