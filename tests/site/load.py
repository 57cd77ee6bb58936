"""The load of the test site. `load.py write` makes files for ever and notes each in /var/ledger, as
"closed PATH" or "synced PATH". `load.py check` reads paths, and prints those that are not whole.
Such a file may be missing, short or have zeros; the check fails if it holds any other byte."""

import os
import sys
import time


def contents(path):
    return (path.encode() + b"\n") * (1 + int(path.rsplit("-", 1)[1]) % 7 * 300)


def write():
    host, run = os.uname().nodename, time.time_ns()
    ledger = os.open("/var/ledger", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    for nr in range(sys.maxsize):
        # The common directory makes the hosts take locks from each other.
        path = f"/mnt/vol/load/{'common' if nr % 40 == 39 else host}/{host}-{run}-{nr}"
        is_synced = nr % 15 == 7
        with open(path, "xb") as file:
            file.write(contents(path))
            file.flush()
            if is_synced:
                os.fsync(file.fileno())
        os.write(ledger, f"{'synced' if is_synced else 'closed'} {path}\n".encode())
        time.sleep(0.1)


def check():
    for path in sys.stdin.read().split():
        try:
            with open(path, "rb") as file:
                found, written = file.read(), contents(path)
            if found == written:
                continue
            if len(found) > len(written) or any(a not in (0, b) for a, b in zip(found, written)):
                sys.exit(f"{path} holds bytes that were never written to it")
            print(path)
        except FileNotFoundError:
            print(path)


{"write": write, "check": check}[sys.argv[1]]()
