"""file_locks.py CASE A B: locks of processes that work in A and in B, which are one directory.

The cases hold on ext4, where A and B are the same. `random_calls` prints what it is told, to be
compared with what ext4 tells.
"""

import errno
import fcntl
import os
import random
import signal
import struct
import sys
import threading
import time
from contextlib import suppress
from multiprocessing import Pipe
from multiprocessing.connection import wait as ready
from pathlib import Path

case, a, b = sys.argv[1:4]
R, W, RW = os.O_RDONLY, os.O_WRONLY, os.O_RDWR
SH, EX, UN = fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK
KINDS = ("flock", "posix", "ofd")
FLOCK = {SH: fcntl.LOCK_SH, EX: fcntl.LOCK_EX, UN: fcntl.LOCK_UN}
LAYOUT = "hhqqi4x"
TAKEN, REFUSED = None, "EAGAIN"


def lock(fd, kind, mode, start=0, length=0, wait=False):
    if kind == "flock":
        return fcntl.flock(fd, FLOCK[mode] | (0 if wait else fcntl.LOCK_NB))
    command = (fcntl.F_SETLK if kind == "posix" else fcntl.F_OFD_SETLK) + wait
    fcntl.fcntl(fd, command, struct.pack(LAYOUT, mode, 0, start, length, 0))


def test(fd, kind, mode, start=0, length=0):
    command = fcntl.F_GETLK if kind == "posix" else fcntl.F_OFD_GETLK
    told = fcntl.fcntl(fd, command, struct.pack(LAYOUT, mode, 0, start, length, 0))
    mode, _, start, length, pid = struct.unpack(LAYOUT, told)
    return None if mode == UN else (mode, start, length, pid)


def keeper():
    """A child that inherits all descriptors and does nothing."""
    pid = os.fork()
    if pid == 0:
        time.sleep(90)
        os._exit(0)
    return pid


def on_signal(restart):
    def interrupted(*_):
        if not restart:
            raise OSError(errno.EINTR, "")

    signal.signal(signal.SIGUSR1, interrupted)
    signal.siginterrupt(signal.SIGUSR1, not restart)


def in_thread(*args):
    threading.Thread(target=lock, args=args, daemon=True).start()


started = []


class Process:
    """Calls functions on request."""

    def __init__(self, directory):
        self.pipe, theirs = Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            os.chdir(directory)
            while True:
                function, args = theirs.recv()
                try:
                    theirs.send(function(*args))
                except OSError as e:
                    theirs.send(errno.errorcode[e.errno])
        started.append(self.pid)

    def __call__(self, function, *args):
        self.pipe.send((function, args))
        return self.result()

    def result(self):
        assert self.pipe.poll(60), "no answer"
        return self.pipe.recv()

    def open(self, name="f", flags=RW):
        return self(os.open, name, flags | os.O_CREAT)

    def waits(self, fd, kind, mode, start=0, length=0):
        self.pipe.send((lock, (fd, kind, mode, start, length, True)))
        # A signal must find it in that call, and not still on its way there.
        while "\nState:\tR" in Path(f"/proc/{self.pid}/status").read_text():
            time.sleep(0.01)
        self.still_waits()

    def still_waits(self):
        assert not self.pipe.poll(0.1), f"it does not wait: {self.pipe.recv()}"

    def share(self):
        started.append(self(keeper))
        return started[-1]

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        started.remove(self.pid)


def end_child(pid):
    os.kill(pid, signal.SIGKILL)
    started.remove(pid)


def same(seen, expected, *context):
    assert seen == expected, (seen, expected, *context)


def pair(name="f", flags=RW):
    p, q = Process(a), Process(b)
    return p, p.open(name, flags), q, q.open(name)


def a_waiter_gets_the_lock_however_it_is_freed():
    ways = {
        "unlock": lambda p, fd, kind: p(lock, fd, kind, UN),
        "convert": lambda p, fd, kind: p(lock, fd, kind, SH),
        "close": lambda p, fd, kind: p(os.close, fd),
        "kill": lambda p, fd, kind: p.kill(),
    }
    for kind in KINDS:
        for name, free in ways.items():
            p, pf, q, qf = pair(kind + name)
            same(p(lock, pf, kind, EX), TAKEN)
            q.waits(qf, kind, SH)
            free(p, pf, kind)
            same(q.result(), TAKEN, kind, name)


def a_wait_ends_by_a_signal_and_leaves_nothing():
    for kind in KINDS:
        p, pf, q, qf = pair(kind)
        p(lock, pf, kind, EX)
        q(on_signal, False)
        q.waits(qf, kind, EX)
        os.kill(q.pid, signal.SIGUSR1)
        same(q.result(), "EINTR")
        killed = Process(b)
        killed.waits(killed.open(kind), kind, EX)
        killed.kill()
        p(lock, pf, kind, UN)
        same(p(lock, pf, kind, EX), TAKEN)
        q(on_signal, True)
        q.waits(qf, kind, EX)
        for sig in (signal.SIGUSR1, signal.SIGSTOP, signal.SIGCONT):
            os.kill(q.pid, sig)
            q.still_waits()
        p(lock, pf, kind, UN)
        same(q.result(), TAKEN)


def a_waiter_holds_up_nobody():
    p, pf, q, qf = pair()
    p(lock, pf, "posix", SH, 0, 10)
    q.waits(qf, "posix", EX, 0, 20)
    for other in (Process(a), Process(b)):
        fd = other.open()
        same(other(lock, fd, "posix", SH, 0, 20), TAKEN)
        same(other(lock, fd, "flock", EX), TAKEN)
        same(other(os.pwrite, fd, b"data", 0), 4)
        same(other(os.fsync, fd), None)
        other(os.close, fd)
    q.still_waits()
    p(lock, pf, "posix", UN, 0, 5)
    q.still_waits()
    p(lock, pf, "posix", UN, 5, 5)
    same(q.result(), TAKEN)


def a_busy_holder_lets_a_waiter_in():
    p, pf, q, qf = pair()
    p(lock, pf, "flock", EX)
    q.waits(qf, "flock", EX)
    p.pipe.send((relock_until, (pf, "stop")))
    same(q.result(), TAKEN)
    q(os.mkdir, "stop")
    q(os.close, qf)
    p.result()


def relock_until(fd, name):
    while not os.path.exists(name):
        lock(fd, "flock", UN)
        lock(fd, "flock", EX, wait=True)


def two_who_convert_shared_flocks_do_not_block_each_other():
    p, pf, q, qf = pair()
    p(lock, pf, "flock", SH)
    q(lock, qf, "flock", SH)
    p.waits(pf, "flock", EX)
    q.pipe.send((lock, (qf, "flock", EX, 0, 0, True)))
    first, fd, second = (p, pf, q) if p.pipe in ready([p.pipe, q.pipe], 60) else (q, qf, p)
    same(first.result(), TAKEN)
    second.still_waits()
    first(os.close, fd)
    same(second.result(), TAKEN)


def any_close_ends_the_locks_of_a_process_only():
    for kind in KINDS:
        for how in ("dup", "earlier", "later"):
            p, pf, q, qf = pair(kind + how)
            other = p(os.dup, pf) if how == "dup" else p.open(kind + how, R)
            p(lock, pf, kind, EX)
            p(os.close, p.open(kind + how, R) if how == "later" else other)
            same(q(lock, qf, kind, EX), TAKEN if kind == "posix" else REFUSED, kind, how)


def a_child_keeps_the_locks_of_a_description_only():
    for kind in KINDS:
        for flags, mode in ((RW, EX), (W, EX), (R, SH)):
            for end in ("close", "kill"):
                name = f"{kind}{flags}{end}"
                p, q = Process(a), Process(b)
                pf = p.open(name, flags)
                p(lock, pf, kind, mode)
                child, qf = p.share(), q.open(name)
                same(q(lock, qf, kind, EX), REFUSED, name)
                p.kill() if end == "kill" else p(os.close, pf)
                same(q(lock, qf, kind, EX), TAKEN if kind == "posix" else REFUSED, name)
                end_child(child)
                same(q(lock, qf, kind, EX, 0, 0, True), TAKEN, name)


def a_waiter_outlasts_a_holder_whose_child_has_the_file():
    p, q = Process(a), Process(b)
    same(p(lock, p.open("f", W), "posix", EX), TAKEN)
    p.share()
    q.waits(q.open(), "posix", EX)
    time.sleep(0.5)
    q.still_waits()
    p.kill()
    same(q.result(), TAKEN)


def an_old_description_takes_no_newer_lock_with_it():
    p, old, q, qf = pair()
    p(lock, old, "posix", EX)
    child = p.share()
    p(os.close, old)
    p(lock, p.open(), "posix", EX)
    end_child(child)
    q.waits(qf, "posix", EX)


def processes_of_one_host_that_wait_in_a_circle_get_edeadlk():
    for count in (2, 3):
        ring = [Process(a) for _ in range(count)]
        fds = [[p.open(f"{count}-{i}") for i in range(count)] for p in ring]
        for i, p in enumerate(ring):
            p(lock, fds[i][i], "posix", EX)
        for i, p in enumerate(ring[:-1]):
            p.waits(fds[i][i + 1], "posix", EX)
        ring[-1].pipe.send((lock, (fds[-1][0], "posix", EX, 0, 0, True)))
        told = ready([p.pipe for p in ring], 60)
        loser = [p.pipe for p in ring].index(told[0])
        same(ring[loser].result(), "EDEADLOCK")
        ring[loser].kill()
        same(ring[loser - 1].result(), TAKEN)


def descriptions_that_wait_in_a_circle_go_on_waiting():
    p, pf, q, qf = pair()
    p(lock, pf, "ofd", EX, 0, 1)
    q(lock, qf, "ofd", EX, 1, 1)
    p(in_thread, pf, "ofd", EX, 1, 1, True)
    q.waits(qf, "ofd", EX, 0, 1)
    q.still_waits()
    p(lock, pf, "ofd", UN, 0, 1)
    same(q.result(), TAKEN)


def a_test_tells_the_lock_and_on_its_host_the_process():
    p, pf, q, qf = pair()
    far = 2**63 - 10
    for start, length in ((5, 5), (10, 5), (far, 1)):
        p(lock, pf, "posix", EX, start, length)
    pid = p.pid if a == b else 0
    same(q(test, qf, "posix", SH, 0, 100), (EX, 5, 10, pid))
    same(q(test, qf, "posix", SH, 100, 0), (EX, far, 1, pid))
    same(q(test, qf, "posix", EX, far + 1, 0), None)
    same(p(test, pf, "posix", EX), None)


def all_names_of_a_file_share_its_locks():
    p, pf, q, _ = pair()
    p(os.link, "f", "g")
    qf = q.open("g")
    for name in "fg":
        p(os.unlink, name)
    for kind in ("flock", "posix"):
        p(lock, pf, kind, EX)
        same(q(lock, qf, kind, SH), REFUSED)


def random_calls(seed):
    rng = random.Random(seed)
    processes = [Process(d) for d in (a, b, a, b)]
    fds = [[p.open(), p.open()] for p in processes]
    for step in range(3000):
        who, which, kind = rng.randrange(4), rng.randrange(2), rng.choice(KINDS)
        p, fd, draw = processes[who], fds[who][which], rng.random()
        span = (rng.randrange(40), rng.randrange(8))
        if draw < 0.06:
            call, told = "reopen", p(os.close, fd)
            fds[who][which] = p.open()
        elif draw < 0.3 and kind != "flock":
            # Which of several locks is told is open; of an exclusive one there is only one a byte.
            call, told = "test", p(test, fd, kind, SH, span[0], 1)
            told = (told and told[:3], p(test, fd, kind, EX, *span) is None)
        else:
            call = rng.choice((SH, SH, EX, UN))
            told = p(lock, fd, kind, call, *span)
        print(step, who, which, kind, call, span, told)


try:
    globals()[case](*sys.argv[4:])
finally:
    for pid in started:
        os.kill(pid, signal.SIGKILL)
    for pid in started:
        with suppress(ChildProcessError):
            os.waitpid(pid, 0)
