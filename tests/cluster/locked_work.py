"""locked_work.py WORK DIRECTORY: counts under file locks, and prints each number once it is durable.

It ends when its input does. With `--total` it prints the last number, having checked the store.
"""

import fcntl
import os
import select
import sqlite3
import sys

work, directory = sys.argv[1:3]


def counter(step):
    fd = os.open(f"{directory}/counter", os.O_RDWR | os.O_CREAT)
    fcntl.flock(fd, fcntl.LOCK_EX)
    number = int(os.pread(fd, 20, 0) or 0) + step
    os.pwrite(fd, b"%20d" % number, 0)
    os.fsync(fd)
    os.close(fd)
    return number


def sqlite(step):
    db = sqlite3.connect(f"{directory}/db", timeout=300, isolation_level=None)
    assert db.execute("pragma journal_mode").fetchone() == ("delete",)
    # A commit is the removal of the journal, which only this makes durable.
    db.execute("pragma synchronous = extra")
    db.execute("begin immediate")
    db.execute("create table if not exists rows (number integer primary key, filling)")
    (number,) = db.execute("select coalesce(max(number), 0) + ? from rows", (step,)).fetchone()
    if step:
        db.execute("insert into rows values (?, randomblob(500))", (number,))
    else:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert db.execute("select count(*) from rows").fetchone() == (number,)
    db.execute("commit")
    db.close()
    return number


if "--total" in sys.argv:
    print(globals()[work](0))
else:
    # SQLite polls for its lock: without a pause, one process would do all the work.
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        print(globals()[work](1), flush=True)
