"""random_calls.py A B COUNT TURN SEED: random calls on one file from two hosts, against a model.

A and B are one directory on two hosts, which take turns of TURN calls on average. The descriptors
stay open throughout, so that only the lock around each call tells a kernel what the other host did.
"""

import collections
import ctypes
import fcntl
import mmap
import os
import random
import sys
import time

import file_calls as calls
from file_calls import PAGE

MAX_SIZE = 64 * PAGE
MAX_LENGTH = 32 << 10
QUEUES = list(calls.queues().values())
model = bytearray()


class Host:
    def __init__(self, directory):
        path = f"{directory}/f"
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC))
        self.path = path
        # First, as only a file without writers is read through the page cache.
        self.cached = os.open(path, os.O_RDONLY)
        self.fd, self.direct, self.appending = (os.open(path, flags) for flags in (
            os.O_RDWR, os.O_RDWR | os.O_DIRECT, os.O_WRONLY | os.O_APPEND))
        self.lock_file = os.open(f"{directory}/lock", os.O_RDWR | os.O_CREAT)


def some_range():
    """Half of them are whole pages."""
    at, length = random.randrange(MAX_SIZE), random.randrange(1, MAX_LENGTH - PAGE)
    if random.getrandbits(1):
        return at - at % PAGE, length - length % PAGE + PAGE
    return at, random.choice([length, 1 + length % 200])


def put(at, data):
    model.extend(bytes(max(0, at - len(model))))
    model[at:at + len(data)] = data


def same(found, wanted, *what):
    if found != wanted:
        wrong = [at for at, (x, y) in enumerate(zip(found, wanted)) if x != y]
        sizes = f"{len(found)} bytes for {len(wanted)}"
        raise AssertionError(f"{what}: {sizes}, wrong from {wrong[:1]} to {wrong[-1:]}")


def read(host):
    at, length = some_range()
    fd = random.choice([host.fd, host.cached, host.direct])
    how = random.choice([os.pread, calls.spliced, calls.sent] + [q.read for q in QUEUES])
    same(how(fd, length, at), model[at:at + length], how, fcntl.fcntl(fd, fcntl.F_GETFL), at)


def write(host):
    at, length = some_range()
    data, fd = random.randbytes(length), random.choice([host.fd, host.direct])
    how = random.choice([os.pwrite, calls.splice_into] + [q.write for q in QUEUES])
    assert how(fd, data, at) == length, (how, fd, at, length)
    put(at, data)


def append(host):
    if len(model) > MAX_SIZE:
        return truncate(host)
    data, queue = random.randbytes(some_range()[1]), random.choice(QUEUES)
    how = random.randrange(3)
    if how == 0:
        os.write(host.appending, data)
        assert os.lseek(host.appending, 0, os.SEEK_CUR) == len(model) + len(data)
    elif how == 1:
        os.pwritev(host.fd, [data], 0, os.RWF_APPEND)
    else:
        queue.write(random.choice([host.fd, host.direct]), data, 0, os.RWF_APPEND)
    model.extend(data)


def truncate(host):
    size = some_range()[0]
    if random.randrange(20) == 0:
        size = 0
        os.close(os.open(host.path, os.O_WRONLY | os.O_TRUNC))
    else:
        os.truncate(random.choice([host.fd, host.path]), size)
    put(size, b"")
    del model[size:]


def punch(host):
    at, length = some_range()
    calls.fallocate(host.fd, calls.PUNCH_HOLE, at, length)
    model[at:at + length] = bytes(len(model[at:at + length]))


def allocate(host):
    (at, length), mode = some_range(), random.choice([0, calls.KEEP_SIZE])
    calls.fallocate(host.fd, mode, at, length)
    if mode == 0:
        put(at + length, b"")


def copy(host):
    (source, length), (target, _) = some_range(), some_range()
    if abs(source - target) < length:
        target = source + length
    data = model[source:source + length]
    fd = random.choice([host.fd, host.cached])
    assert os.copy_file_range(fd, host.fd, length, source, target) == len(data), (source, length)
    if data:
        put(target, data)


def load(host):
    at = some_range()[0] // PAGE * PAGE
    with calls.mapped(random.choice([host.fd, host.cached]), at + PAGE) as start:
        wanted = model[at:at + PAGE].ljust(PAGE, b"\0") if at < len(model) else None
        assert calls.load(start + at, PAGE) == wanted, at


def store(host):
    at, length = some_range()
    data = random.randbytes(len(model[at:at + length]))
    if not data:
        return
    with calls.mapped(host.fd, at + length, mmap.PROT_READ | mmap.PROT_WRITE) as start:
        assert calls.load(start + at + len(data) - 1, 1) is not None, at
        ctypes.memmove(start + at, data, len(data))
    put(at, data)


def size(host):
    how = random.choice([
        calls.cached_size, lambda fd: os.fstat(fd).st_size, lambda fd: os.lseek(fd, 0, os.SEEK_END)])
    assert how(host.fd) == len(model)


CALLS = [read] * 4 + [write, append, truncate] * 2 + [punch, allocate, copy, load, store, size]


def run(hosts, count, turn):
    """The kind of lock changes now and then; whoever has a turn takes both the old and the new."""
    kinds = [(lock, name) for lock in (fcntl.flock, fcntl.lockf) for name in ("fd", "lock_file")]
    kind, side, recent = kinds[0], 0, collections.deque(maxlen=20)
    for nr in range(count):
        side, act = side ^ (random.randrange(turn) == 0), random.choice(CALLS)
        host, before = hosts[side], kind
        if nr % 100 == 99:
            kind = random.choice(kinds)
        recent.append(f"call {nr}: {act.__name__} on host {side}, at a size of {len(model)}")
        held = [(lock, getattr(host, name)) for lock, name in dict.fromkeys([before, kind])]
        for lock, fd in held:
            lock(fd, fcntl.LOCK_EX)
        try:
            act(host)
        except BaseException:
            print(*recent, sep="\n", file=sys.stderr)
            raise
        for lock, fd in held:
            lock(fd, fcntl.LOCK_UN)
        if nr % 50_000 == 49_999:
            print(f"{nr + 1} calls", flush=True)
    for host in hosts:
        same(os.pread(host.fd, 2 * MAX_SIZE, 0), model)


if __name__ == "__main__":
    (count, turn, seed), began = map(int, sys.argv[3:]), time.monotonic()
    random.seed(seed)
    run([Host(directory) for directory in sys.argv[1:3]], count, turn)
    print(f"{count} calls agree with the model, {count / (time.monotonic() - began):.0f} a second")
