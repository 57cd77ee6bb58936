"""mappings.py CASE A B: single situations of mapped files. A and B are one directory on two hosts."""

import ctypes
import fcntl
import itertools
import mmap
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from file_calls import KEEP_SIZE, PAGE, PUNCH_HOLE, cached_size, fallocate, load, mapped, sent, spliced
from recall_calls import Aio, ioctl, release, stage, until, version, waiters

MIB = 1 << 20
SET_ATTR_X, RETENTION = 0x4068E813, 1 << 8
READ_WRITE = mmap.PROT_READ | mmap.PROT_WRITE


def on_both(name, size):
    here = os.open(a / name, os.O_RDWR | os.O_CREAT)
    os.ftruncate(here, size)
    return here, os.open(b / name, os.O_RDWR)


@contextmanager
def repeated(work):
    """Calls `work` again and again in another thread, while the body runs."""
    over = threading.Event()

    def loop():
        while not over.is_set():
            work()

    with ThreadPoolExecutor(1) as pool:
        done = pool.submit(loop)
        try:
            yield
        finally:
            over.set()
        done.result()


def take_turns(here, there, size, turns):
    """Stores to scattered pages give the kernel one write-out for each page."""
    last = size - 2 * PAGE
    for turn in range(1, turns + 1):
        fcntl.flock(here, fcntl.LOCK_EX)
        with mapped(here, size, READ_WRITE) as start:
            for at in range(0, size, 2 * PAGE):
                ctypes.memset(start + at, turn, 1)
        fcntl.flock(here, fcntl.LOCK_UN)
        fcntl.flock(there, fcntl.LOCK_EX)
        assert os.pread(there, 1, last) == bytes([turn]), "the next holder read old data"
        os.pwrite(there, bytes([turn]), last + 100)
        os.fsync(there)
        fcntl.flock(there, fcntl.LOCK_UN)
        os.fsync(here)
        assert os.pread(there, 1, last + 100) == bytes([turn]), "a late write-out undid a write"


def write_outs_precede_the_next_holder():
    take_turns(*on_both("f", 16 * MIB), 16 * MIB, 2)


def write_outs_that_an_fsync_holds_back():
    here, there = on_both("f", MIB)
    with repeated(lambda: os.fsync(here)):
        take_turns(here, there, MIB, 20)


def write_outs_beside_deep_asynchronous_io():
    """More reads than the kernel sends at once wait for the lock that is being given up."""
    here, there = on_both("f", MIB)
    (a / "other").write_bytes(bytes(PAGE))
    other, aio, buffer = os.open(a / "other", os.O_RDONLY | os.O_DIRECT), Aio(1000), mmap.mmap(-1, PAGE)

    def read_many():
        for _ in range(1000):
            aio.submit(other, buffer, 0)
        aio.finish(1000)

    with repeated(read_many):
        take_turns(here, there, MIB, 3)


def late_write_outs_undo_no_later_call():
    for name in "emptied", "dated":
        fd = os.open(a / name, os.O_RDWR | os.O_CREAT)
        os.ftruncate(fd, 16 * MIB)
        with mapped(fd, 16 * MIB, READ_WRITE) as start:
            for at in range(0, 16 * MIB, 2 * PAGE):
                ctypes.memset(start + at, 1, 1)
            if name == "dated":
                os.utime(fd, (5, 5))
        if name == "emptied":
            (a / name).write_bytes(b"new")
        os.fsync(fd)
    assert (b / "emptied").read_bytes() == b"new"
    assert os.stat(b / "dated").st_mtime == 5


def a_write_outlasts_a_drop_of_its_pages():
    """The write stops halfway at a page of its source. Meanwhile its first pages are read anew."""
    (a / "source").write_bytes(b"n" * PAGE)
    agent, target = os.open(a / "source", os.O_RDWR), os.open(a / "f", os.O_RDWR | os.O_CREAT)
    os.write(target, b"o" * 3 * PAGE)
    source = mmap.mmap(agent, 0, mmap.MAP_PRIVATE, mmap.PROT_READ)
    release(agent, version(agent), 0, PAGE)
    with ThreadPoolExecutor(1) as pool:
        written = pool.submit(os.pwritev, target, [b"n" * 2 * PAGE, source], 0)
        until(lambda: waiters(agent), "the write to wait")
        try:
            os.pread(os.open(a / "f", os.O_RDONLY), 1, 0)
        finally:
            stage(agent, version(agent), 0, b"n" * PAGE)
        assert written.result() == 3 * PAGE
    assert os.pread(target, 9 * PAGE, 0) == b"n" * 3 * PAGE


def a_synchronous_write_leaves_no_page_without_the_lock():
    """The other node takes the lock while the write waits for its commit."""
    for nr in range(20):
        (a / f"f{nr}").touch()
        there, here = os.open(b / f"f{nr}", os.O_WRONLY), os.open(a / f"f{nr}", os.O_RDWR | os.O_DSYNC)
        os.pwrite(here, b"o", 2 * PAGE)
        with ThreadPoolExecutor(1) as pool:
            written = pool.submit(os.pwrite, here, b"a" * PAGE, 0)
            os.pwrite(there, b"x", PAGE)
            written.result()
        os.pwrite(there, b"b", 0)
        assert os.pread(here, 1, 0) == b"b"


def stores_are_no_holes():
    data = os.urandom(MIB)
    for name, copy in {"seek": None, "cp": "cp cp copy", "tar": "tar -cS tar | tar -xO >copy"}.items():
        with open(a / name, "w+b") as file:
            file.truncate(MIB)
            with open(a / name, "rb") as reader, mmap.mmap(file.fileno(), MIB) as mapping:
                assert os.fstat(reader.fileno()).st_blocks == 0
                mapping[:] = data
                assert os.stat(a / name).st_blocks > 0
                if copy is None:
                    assert os.lseek(reader.fileno(), 0, os.SEEK_HOLE) == MIB
                else:
                    subprocess.run(["bash", "-o", "pipefail", "-c", copy], cwd=a, check=True)
                    assert (a / "copy").read_bytes() == data, name


READS = {
    "read": lambda fd, view: open(fd, "rb", buffering=0, closefd=False).readinto(view),
    "pread": lambda fd, view: ctypes.CDLL(None).pread(
        fd, ctypes.byref(ctypes.c_char.from_buffer(view)), ctypes.c_long(len(view)), ctypes.c_long(5)),
    "readv": lambda fd, view: os.readv(fd, [view[:10], view[10:10], view[10:]]),
    "preadv": lambda fd, view: os.preadv(fd, [view[:MIB + 1], view[MIB + 1:]], 5),
}


def a_read_into_a_mapping_waits_for_offline_data():
    """Meanwhile another node takes the output's lock, or another program opens or maps the output."""
    data = os.urandom(2 * MIB + 5)
    (a / "input").write_bytes(data)
    agent = os.open(a / "input", os.O_RDWR)
    disturbances = {
        "another node": lambda name, _: os.stat(b / name),
        "an open": lambda name, _: os.close(os.open(a / name, os.O_RDWR)),
        "a mapping": lambda _, fd: mmap.mmap(fd, PAGE).close(),
    }
    for how, read in READS.items():
        for what, disturb in disturbances.items():
            name = f"{how}, {what}"
            output, other = on_both(name, 2 * MIB + 7)
            release(agent, version(agent), 0, 3 * MIB)
            source = os.open(a / "input", os.O_RDONLY)
            os.lseek(source, 5, os.SEEK_SET)
            mapping = mmap.mmap(output, 0)
            with ThreadPoolExecutor(1) as pool:
                count = pool.submit(read, source, memoryview(mapping)[7:])
                until(lambda: waiters(agent), "the read to wait")
                try:
                    disturb(name, output)
                finally:
                    stage(agent, version(agent), 0, data)
                assert count.result() == 2 * MIB, name
            mapping.flush()
            assert os.pread(other, 3 * MIB, 0) == bytes(7) + data[5:], name


def both_nodes_read_into_their_shares():
    data = os.urandom(8 * MIB)
    (a / "input").write_bytes(data)
    outputs = on_both("output", 8 * MIB)

    def fill(share):
        source = os.open((a, b)[share] / "input", os.O_RDONLY | os.O_DIRECT)
        view = memoryview(mmap.mmap(outputs[share], 0))
        for at in range(share * MIB, 8 * MIB, 2 * MIB):
            assert os.preadv(source, [view[at:at + MIB]], at) == MIB

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(fill, (0, 1)))
    assert os.pread(outputs[0], 9 * MIB, 0) == data


def an_asynchronous_read_into_a_mapping_ends():
    """Its completion locks pages that the other thread's opens keep locked for their write-outs."""
    (a / "input").write_bytes(bytes(MIB))
    sources = [os.open(a / "input", flags) for flags in (os.O_RDONLY | os.O_DIRECT, os.O_RDWR)]
    mapping, aio = mmap.mmap(on_both("output", MIB)[0], 0), Aio(1)
    with repeated(lambda: os.close(os.open(a / "output", os.O_RDWR))):
        for source in sources * 20:
            aio.submit(source, mapping, 0)
            aio.finish(1)


def asynchronous_io_outlasts_its_descriptor():
    (a / "f").write_bytes(bytes(MIB))
    agent, aio, buffer = os.open(a / "f", os.O_RDWR), Aio(1), mmap.mmap(-1, PAGE)
    release(agent, version(agent), 0, MIB)
    fd = os.open(a / "f", os.O_RDONLY | os.O_DIRECT)
    aio.submit(fd, buffer, 0)
    os.close(fd)
    stage(agent, version(agent), 0, b"x" * MIB)
    aio.finish(1)
    assert buffer[:] == b"x" * PAGE and os.listdir(a) == ["f"]


def every_readable_descriptor_can_be_mapped():
    (a / "f").write_bytes(b"x")
    for flags in 0, os.O_DIRECT, os.O_APPEND:
        with mapped(os.open(b / "f", os.O_RDONLY | flags), PAGE) as start:
            assert load(start, 1) == b"x"


GROWTHS = os.ftruncate, lambda fd, size: fallocate(fd, 0, 0, size)


def a_size_holds_on_the_other_node_at_once():
    for nr, grow in enumerate(GROWTHS):
        here, there = on_both(f"f{nr}", 0)
        with mapped(there, 8 * MIB) as start:
            for size in range(MIB, 8 * MIB, MIB):
                grow(here, size)
                assert load(start + size - 1, 1) == b"\0"
        os.ftruncate(here, 5)
        assert cached_size(there) == 5


def also_if_the_caller_has_dirty_pages():
    for nr, grow in enumerate(GROWTHS):
        here, there = on_both(f"f{nr}", MIB)
        with mapped(here, 8 * MIB, READ_WRITE) as own, mapped(there, 8 * MIB) as other:
            for size in range(2 * MIB, 8 * MIB, MIB):
                ctypes.memset(own, size // MIB, 1)
                grow(here, size)
                assert cached_size(there) == size
                assert load(other, 1) == bytes([size // MIB])


def both_nodes_set_one_size_at_once():
    files, barrier = on_both("f", MIB), threading.Barrier(2)

    def resize(node):
        with mapped(files[node], MIB, READ_WRITE) as start:
            for turn in range(24):
                size, grows = (turn % 2 * 4 + 2) * MIB + turn, turn % 2 == 1
                if turn % 8 < 4:
                    ctypes.memset(start + node * PAGE, turn, 1)
                barrier.wait()
                GROWTHS[grows and turn % 4 == 1](files[node], size)
                assert not grows or min(map(cached_size, files)) >= size
                barrier.wait()

    def guarded(node):
        try:
            resize(node)
        finally:
            barrier.abort()

    with ThreadPoolExecutor(2) as pool:
        errors = [done.exception() for done in [pool.submit(guarded, node) for node in (0, 1)]]
    assert all(e is None or isinstance(e, threading.BrokenBarrierError) for e in errors), errors


def a_read_ends_where_another_node_has_cut_the_file():
    """Neither way to shorten the file waits until the reader's kernel knows the size."""

    def replace(path):
        path.write_bytes(b"new")

    def cut(path):
        fd = os.open(path, os.O_RDWR)
        with mapped(fd, PAGE, READ_WRITE) as start:
            ctypes.memmove(start, b"new", 3)
            os.ftruncate(fd, 3)

    reads = [os.pread, spliced, sent]
    cases = itertools.product((replace, cut), (os.O_RDWR, os.O_RDONLY), reads, (99, MIB), (0, 50))
    for nr, (shorten, flags, read, size, at) in enumerate(cases):
        (a / f"f{nr}").write_bytes(b"o" * size)
        reader = os.open(a / f"f{nr}", flags)
        shorten(b / f"f{nr}")
        found = read(reader, 40, at)
        assert found == b"new"[at:], (shorten, flags, read, size, found)


def a_read_ahead_ends_where_another_node_has_cut_the_file():
    for nr in range(60):
        with open(b / f"f{nr}", "wb") as f:
            f.truncate(8 * MIB)
        reader, data = os.open(a / f"f{nr}", os.O_RDONLY), b"n" * (1 + nr * 33_333)
        (b / f"f{nr}").write_bytes(data)
        found = b"".join(iter(lambda: os.read(reader, 4096 << nr % 4 * 3), b""))
        assert found == data, f"{len(found)} bytes instead of {len(data)}"


def appends_of_two_nodes_leave_no_zeros():
    fds = [os.open(node / "log", os.O_RDWR | os.O_CREAT | os.O_APPEND) for node in (a, b)]
    reader, at = os.open(a / "log", os.O_RDONLY), 0
    with repeated(lambda: os.write(fds[0], b"a" * 7001)), repeated(lambda: os.write(fds[1], b"b" * 9001)):
        while at < 8 * MIB:
            data = os.pread(reader, MIB, at)
            assert 0 not in data, f"zeros at {at + data.index(0)}"
            at += len(data)


def a_log_that_another_node_empties_has_no_zeros():
    """Each append brings back the size at which it began, and one is always under way."""
    for flags in (os.O_WRONLY, os.O_RDWR) * 4:
        (a / "log").write_bytes(b"o" * 8 * MIB)
        os.utime(a / "log", (2 ** 32, 0))
        log = os.open(a / "log", flags | os.O_APPEND)
        with ExitStack() as writers:
            for _ in range(4):
                writers.enter_context(repeated(lambda: os.write(log, b"n")))
            until(lambda: cached_size(log) > 8 * MIB + 100, "the first appends")
            os.truncate(b / "log", 0)
            reader = os.open(a / "log", os.O_RDONLY | os.O_NOATIME)
            assert cached_size(reader) < MIB, flags
            assert 0 not in os.pread(reader, MIB, 0), flags
        assert os.stat(b / "log").st_atime == 2 ** 32


def a_failed_write_finds_the_true_size():
    """The kernel then truncates the file to its own size. Here retention refuses that too."""
    _, there = on_both("f", 0)
    direct, aio = os.open(a / "f", os.O_RDWR | os.O_DIRECT), Aio(1)
    os.pwrite(there, bytes(MIB), 0)
    ioctl(there, SET_ATTR_X, "13Q", RETENTION, *[0] * 10, 1, 0)
    try:
        aio.submit(direct, buffer := mmap.mmap(-1, PAGE), MIB, write=True)
        aio.finish(1)
    except PermissionError:
        buffer.close()
    assert buffer.closed and cached_size(direct) == MIB


def st_blocks_shows_what_is_reserved():
    here, there = on_both("f", 0)

    def expect(pages):
        assert os.fstat(here).st_blocks == os.stat(a / "f").st_blocks == pages * PAGE // 512
        assert next(os.scandir(a)).stat().st_blocks == pages * PAGE // 512

    fallocate(here, KEEP_SIZE, 0, 100 * PAGE)
    expect(100)
    fallocate(here, 0, 50 * PAGE, 100 * PAGE)
    expect(150)
    os.pwrite(here, b"x" * 3 * PAGE, 10 * PAGE)
    expect(150)
    os.pwrite(there, b"x" * 3 * PAGE, 20 * PAGE)
    expect(150)
    assert os.fstat(there).st_blocks == 6 * PAGE // 512
    fallocate(here, PUNCH_HOLE, 0, 11 * PAGE)
    expect(139)
    os.ftruncate(there, 100 * PAGE)
    expect(89)
    os.ftruncate(here, 0)
    expect(0)
    # The mount preallocates for a file that grows, and that stays hidden.
    for page in range(20):
        os.pwrite(here, bytes(PAGE), page * PAGE)
    expect(20)


if __name__ == "__main__":
    a, b = Path(sys.argv[2]), Path(sys.argv[3])
    globals()[sys.argv[1]]()
