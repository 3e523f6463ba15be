"""SQLite load for upgrade_setup.bats. Several hosts write to the same two databases, and tolerate no error.

    upgrade_sqlite.py create MOUNT
    upgrade_sqlite.py write MOUNT DIRECTORY HOST     commits one row to each database in each round
    upgrade_sqlite.py check MOUNT DIRECTORY HOST...  each database must have exactly the rows that the hosts committed

DIRECTORY/HOST/commits has the number of rounds that the host has completed. The load ends when DIRECTORY/stop-sqlite
exists, or at the first error.
"""
import contextlib
import pathlib
import sqlite3
import sys
import time

JOURNAL_MODES = ("delete", "wal")
BUSY_TIMEOUT_S = 60
PAUSE_S = 0.1


def connect(mount, mode):
    return contextlib.closing(sqlite3.connect(f"{mount}/{mode}.db", timeout=BUSY_TIMEOUT_S, isolation_level=None))


def create(mount):
    for mode in JOURNAL_MODES:
        with connect(mount, mode) as database:
            assert database.execute(f"pragma journal_mode = {mode}").fetchall() == [(mode,)]
            database.execute("create table commits (host, number, primary key (host, number))")


def assert_has_commits(database, host, count):
    numbers = [row[0] for row in database.execute("select number from commits where host = ? order by 1", [host])]
    assert numbers == list(range(count)), f"{host} has committed {count} rows, but the database has {numbers}"


def commit(database, host, number):
    database.execute("begin immediate")
    assert_has_commits(database, host, number)
    database.execute("insert into commits values (?, ?)", [host, number])
    database.execute("commit")


def write(mount, directory, host):
    stop, progress = pathlib.Path(directory, "stop-sqlite"), pathlib.Path(directory, host, "commits")
    number = 0
    with connect(mount, "delete") as journaled:
        while not stop.exists():
            commit(journaled, host, number)

            # With 0.5.0, hosts take turns at a database in WAL mode. A turn ends when the connection is closed.
            with connect(mount, "wal") as wal:
                commit(wal, host, number)

            number += 1
            progress.with_suffix(".tmp").write_text(str(number))
            progress.with_suffix(".tmp").rename(progress)
            time.sleep(PAUSE_S)


def check(mount, directory, *hosts):
    for mode in JOURNAL_MODES:
        with connect(mount, mode) as database:
            assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            for host in hosts:
                assert_has_commits(database, host, int(pathlib.Path(directory, host, "commits").read_text()))


if __name__ == "__main__":
    {"create": create, "write": write, "check": check}[sys.argv[1]](*sys.argv[2:])
