"""The long-lived processes of the program `wal`, which all share one SQLite database. wal_load.py starts each as

    wal_jobs.py SETTINGS

SETTINGS has the fields of Settings, as JSON. Writers transfer amounts between accounts. Each commit also stores its
number and a checksum of all accounts, so a reader notices a snapshot that mixes the pages of two commits.

A process runs until its stdin is closed. It prints a JSON array for each event, with the time and one of these:

    version TEXT       it has started, with this version of SQLite
    locked             it has the write lock
    commit NUMBER      SQLite has acknowledged a commit
    read               it has checked a new snapshot
    lag SEQUENCE TIME  a snapshot that began at TIME ends with this commit, although a later one was acknowledged
    frames COUNT       a checkpoint has found so many frames in the WAL
    count NAME         it has completed some other step
    error TEXT         a step has failed; the process reopens its connections
    wrong TEXT         it has read wrong data; likewise
"""
import contextlib
import json
import mmap
import os
import random
import re
import select
import sqlite3
import sys
import time
from typing import NamedTuple

FILE_NAME = "accounts.db"
ACCOUNTS, FIRST_BALANCE, PADDING_MAX_BYTES = 300, 1000, 900
TOKEN_BITS = 32  # A commit's number is its position in the history, followed by a random token.
PAGE_BYTES = 1024  # so that a little data makes many frames
CACHE_PAGES = 10  # so that a large transaction writes frames before it commits
MMAP_BYTES = 64 << 20
# Matches the output of PRAGMA integrity_check if its first finding is a failed read. 266 is SQLITE_IOERR_READ.
FAILED_READ = re.compile(r"\*\*\* in database .*\n.*(unable to get the page\. error code=266|failed to get page)")
CHECKPOINT_MODES = ("PASSIVE", "FULL", "RESTART", "TRUNCATE")
CHECKPOINT_TIMEOUT_MS = 300  # a checkpoint blocks the writers while it waits for readers
READER_CONNECTIONS, LARGE_TRANSFERS = 3, 60
PAUSE_MAX_S, LONG_READ_MAX_S = 0.3, 5
# Long reads begin only in the first part of each cycle. The WAL then outgrows the first 32 KiB of its index, and can
# restart in the second part.
CYCLE_S, LONG_READS_S = 40, 25
LARGE_SHARE, ROLLBACK_SHARE, CHECKPOINT_SHARE, REOPEN_SHARE = 0.05, 0.1, 0.1, 0.03  # of a writer's steps
LONG_SHARE, INTEGRITY_SHARE = 0.2, 0.05  # of the snapshots


class Settings(NamedTuple):
    role: str
    directory: str  # on the mount
    board: str  # see Board
    index: int  # of this process on the board
    seed: str
    lock_timeout_s: float
    slowdown: float  # multiplies the pauses


class WrongData(Exception):
    pass


class Board:
    """The last acknowledged commit of each process, in a local file that the processes of all hosts map."""

    ENTRY_BYTES = 8

    def __init__(self, path):
        with open(path, "r+b") as file:
            self.numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")

    def post(self, index, number):
        self.numbers[index] = number

    def read(self):
        return [number for number in self.numbers if number]


def report(*event):
    os.write(sys.stdout.fileno(), f"{json.dumps([time.monotonic(), *event])}\n".encode())


def sequence_of(number):
    return number >> TOKEN_BITS


def checksum_of(account, balance, padding_bytes):
    return (account + 1) ** 2 * (balance * PADDING_MAX_BYTES + padding_bytes)


def create_database(connection, first_number):
    connection.executescript(f"""
        PRAGMA page_size = {PAGE_BYTES};
        PRAGMA journal_mode = WAL;
        BEGIN;
        CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER, padding BLOB);
        CREATE INDEX by_balance ON accounts (balance);
        CREATE TABLE commits (number INTEGER PRIMARY KEY, checksum INTEGER);""")
    accounts = [(account, FIRST_BALANCE, PADDING_MAX_BYTES // 2) for account in range(ACCOUNTS)]
    connection.executemany("INSERT INTO accounts VALUES (?, ?, randomblob(?))", accounts)
    connection.execute("INSERT INTO commits VALUES (?, ?)", [first_number, sum(checksum_of(*row) for row in accounts)])
    connection.execute("COMMIT")


def read_last_commit(connection):
    """Returns its number and its checksum."""
    return connection.execute("SELECT * FROM commits ORDER BY number DESC LIMIT 1").fetchall()[0]


def has_commit(connection, number):
    return bool(connection.execute("SELECT 1 FROM commits WHERE number = ?", [number]).fetchall())


def check_integrity(connection):
    """The pragma reports a failed read as a finding, and then takes the pages below that one for unused."""
    findings = "\n".join(row[0] for row in connection.execute("PRAGMA integrity_check"))
    if FAILED_READ.match(findings):
        raise sqlite3.OperationalError(f"disk I/O error in PRAGMA integrity_check: {findings}")
    if findings != "ok":
        raise WrongData(f"PRAGMA integrity_check: {findings}")


def read_snapshot(connection):
    """Returns the last commit's number and all accounts. Raises WrongData if they do not match."""
    connection.execute("PRAGMA shrink_memory")  # SQLite's own cache would hide a change
    number, checksum = read_last_commit(connection)
    accounts = connection.execute("SELECT * FROM accounts").fetchall()
    total = sum(balance for _, balance, _ in accounts)
    if (len(accounts), total) != (ACCOUNTS, ACCOUNTS * FIRST_BALANCE):
        raise WrongData(f"the snapshot of commit {number} has {len(accounts)} accounts with a total of {total}")
    if sum(checksum_of(account, balance, len(padding)) for account, balance, padding in accounts) != checksum:
        raise WrongData(f"the snapshot of commit {number} has the accounts of another commit")
    return number, accounts


class Process:
    """A subclass has step(), which opens the connections that it needs."""

    def __init__(self, settings):
        self.settings, self.random, self.board = settings, random.Random(settings.seed), Board(settings.board)
        self.connections = []

    def run(self):
        report("version", sqlite3.sqlite_version)
        while not select.select([sys.stdin], [], [], self.random.uniform(0, PAUSE_MAX_S * self.settings.slowdown))[0]:
            try:
                self.step()
            except (WrongData, sqlite3.Error) as error:
                if isinstance(error, WrongData):
                    report("wrong", str(error))
                else:
                    report("error", f"{error} ({getattr(error, 'sqlite_errorname', type(error).__name__)})")
                self.close()
        self.close()

    def chance(self, share):
        return self.random.random() < share

    def connect(self):
        connection = sqlite3.connect(f"file:{self.settings.directory}/{FILE_NAME}?mode=rw", uri=True,
                                     timeout=self.settings.lock_timeout_s, isolation_level=None)
        self.connections.append(connection)
        connection.executescript(f"""
            PRAGMA cache_size = {CACHE_PAGES};
            PRAGMA mmap_size = {self.random.choice((0, MMAP_BYTES))};
            PRAGMA synchronous = {self.random.choice(("NORMAL", "FULL"))};
            PRAGMA wal_autocheckpoint = {self.random.choice((100, 1000))};""")

    def close(self):
        while self.connections:
            with contextlib.suppress(sqlite3.Error):
                self.connections.pop().close()

    @staticmethod
    def check_visible(connection, acknowledged, last_number):
        for number in acknowledged:
            if not has_commit(connection, number):
                raise WrongData(f"commit {number} (position {sequence_of(number)}) was acknowledged, but a later "
                                f"transaction lacks it, and ends at position {sequence_of(last_number)}")


class Writer(Process):
    def step(self):
        if not self.connections:
            self.connect()
        if self.chance(REOPEN_SHARE):
            self.close()
            report("count", "reopens")
        elif self.chance(CHECKPOINT_SHARE):
            self.checkpoint(*self.connections)
        else:
            self.transact(*self.connections)

    def checkpoint(self, connection):
        mode = self.random.choice(CHECKPOINT_MODES)
        connection.execute(f"PRAGMA busy_timeout = {CHECKPOINT_TIMEOUT_MS}")
        (is_busy, frames, _), = connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()
        connection.execute(f"PRAGMA busy_timeout = {self.settings.lock_timeout_s * 1000:.0f}")
        report("frames", frames)
        report("count", "busy checkpoints" if is_busy else f"{mode} checkpoints")

    def transact(self, connection):
        acknowledged = self.board.read()
        connection.execute("BEGIN IMMEDIATE")
        report("locked")
        last_number, checksum = read_last_commit(connection)
        self.check_visible(connection, acknowledged, last_number)

        # In the order of the table, a large transaction writes each page only once.
        transfers = LARGE_TRANSFERS if self.chance(LARGE_SHARE) else self.random.randint(1, 3)
        accounts = sorted(self.random.sample(range(ACCOUNTS), 2 * transfers))
        for source, target in zip(accounts[::2], accounts[1::2]):
            amount = self.random.randint(-100, 100)
            checksum += self.deposit(connection, source, -amount) + self.deposit(connection, target, amount)

        if self.chance(ROLLBACK_SHARE):
            self.deposit(connection, 0, 1)  # so that a reader of this transaction would find a wrong total
            connection.execute("ROLLBACK")
            report("count", "rollbacks")
            return

        # The token ignores the seed, so that no other attempt at this position has the same number.
        number = (sequence_of(last_number) + 1) << TOKEN_BITS | random.getrandbits(TOKEN_BITS)
        connection.execute("INSERT INTO commits VALUES (?, ?)", [number, checksum])
        connection.execute("COMMIT")
        self.board.post(self.settings.index, number)
        report("commit", number)

    def deposit(self, connection, account, amount):
        """Also resizes the account's row, so that pages split and merge. Returns the change of the checksum."""
        padding_bytes = self.random.randrange(1, PADDING_MAX_BYTES)
        rows = connection.execute("SELECT balance, length(padding) FROM accounts WHERE id = ?", [account]).fetchall()
        if not rows:
            raise WrongData(f"account {account} is missing")
        (balance, old_bytes), = rows
        connection.execute("UPDATE accounts SET balance = ?, padding = randomblob(?) WHERE id = ?",
                           [balance + amount, padding_bytes, account])
        return checksum_of(account, balance + amount, padding_bytes) - checksum_of(account, balance, old_bytes)


class Reader(Process):
    """Each step begins a read on one of several connections, or repeats a long read that is still open there."""

    def __init__(self, settings):
        super().__init__(settings)
        self.long_reads = {}  # by connection: the snapshot, and when the read ends

    def close(self):
        self.long_reads.clear()
        super().close()

    def step(self):
        while len(self.connections) < READER_CONNECTIONS:
            self.connect()
        overdue = [each for each, (_, end_s) in self.long_reads.items() if end_s < time.monotonic()]
        connection = self.random.choice(overdue or self.connections)
        if connection in self.long_reads:
            self.repeat_read(connection, is_last=bool(overdue))
        else:
            self.begin_read(connection)

    def begin_read(self, connection):
        acknowledged, start_s = self.board.read(), time.monotonic()
        connection.execute("BEGIN")
        number, _ = snapshot = read_snapshot(connection)

        # A process that has a read lock already can begin another read without any system call.
        if self.long_reads and sequence_of(max(acknowledged, default=0)) > sequence_of(number):
            report("lag", sequence_of(number), start_s)
            acknowledged = [each for each in acknowledged if sequence_of(each) <= sequence_of(number)]
        self.check_visible(connection, acknowledged, number)

        if self.chance(INTEGRITY_SHARE):
            check_integrity(connection)
            report("count", "integrity checks")

        if start_s % CYCLE_S < LONG_READS_S and self.chance(LONG_SHARE):
            self.long_reads[connection] = snapshot, time.monotonic() + self.random.uniform(0, LONG_READ_MAX_S)
        else:
            connection.execute("COMMIT")
        report("read")

    def repeat_read(self, connection, is_last):
        first, _ = self.long_reads[connection]
        if (again := read_snapshot(connection)) != first:
            raise WrongData(f"the snapshot of commit {first[0]} has changed, and now ends with commit {again[0]}")
        if is_last:
            del self.long_reads[connection]
            connection.execute("COMMIT")
        report("count", "repeated reads")


ROLES = {"writer": Writer, "reader": Reader}


def main():
    settings = Settings(**json.loads(sys.argv[1]))
    ROLES[settings.role](settings).run()


if __name__ == "__main__":
    main()
