"""coherence.py CASE A B: what is done in directory A is seen in B, the same one on another host."""

import ctypes
import mmap
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PAGE = mmap.PAGESIZE
ROUNDS = 100


def both(content, flags=os.O_RDONLY):
    (a / "f").write_bytes(content)
    return os.open(a / "f", os.O_RDWR), os.open(b / "f", flags)


def together(*jobs):
    with ThreadPoolExecutor(len(jobs)) as pool:
        for done in [pool.submit(job) for job in jobs]:
            done.result()


def eventually(holds):
    deadline = time.monotonic() + 60 * float(os.environ.get("SCOUTFS_SLOWNESS", 1))
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def map_unchecked(fd, length):
    """What reads a byte of the mapping, or gives None for SIGBUS. Python's own mmap calls fstat."""
    libc = ctypes.CDLL(None)
    libc.mmap.restype = ctypes.c_void_p
    none, zero = ctypes.c_void_p(), ctypes.c_long()
    start = libc.mmap(none, ctypes.c_size_t(length), mmap.PROT_READ, mmap.MAP_SHARED, fd, zero)
    out, into = os.pipe()
    return lambda at: os.read(out, 1) if libc.write(into, ctypes.c_void_p(start + at), 1) > 0 else None


def an_open_file_shows_every_change():
    writer, reader = both(b"...")
    for i in range(20):
        os.pwrite(writer, b"%03d" % i, 0)
        assert os.pread(reader, 9, 0) == b"%03d" % i


def reading_while_another_overwrites():
    writer, reader = both(bytes(64 * PAGE))
    written = 0

    def write():
        nonlocal written
        for i in range(1, ROUNDS + 1):
            os.pwrite(writer, bytes([i]) * 64 * PAGE, 0)
            written = i

    def read():
        while (before := written) < ROUNDS:
            assert min(os.pread(reader, 64 * PAGE, 0)[::PAGE]) >= before

    together(write, read, read)


def following_a_log():
    _, reader = both(b"")
    lines = [b"line %d\n" % i for i in range(3 * ROUNDS)]
    whole = b"".join(lines)

    def write():
        with open(a / "f", "ab", buffering=0) as log:
            for line in lines:
                log.write(line)
                time.sleep(0.001)

    def follow():
        seen = b""
        while len(seen) < len(whole):
            seen += os.read(reader, PAGE)
        assert seen == whole, seen

    together(write, follow)


def appends_of_both_are_kept():
    def append(where, who):
        with open(where / "f", "ab", buffering=0) as log:
            for i in range(ROUNDS):
                log.write(b"%s%d\n" % (who * 999, i))

    together(lambda: append(a, b"a"), lambda: append(b, b"b"))
    wanted = sorted(f"{who * 999}{i}" for who in "ab" for i in range(ROUNDS))
    for where in a, b:
        assert sorted((where / "f").read_text().split()) == wanted


def both_write_into_one_page():
    fds, counts = both(bytes(PAGE), os.O_RDWR), [0, 0]

    def count(me):
        for i in range(1, 3 * ROUNDS // 2 + 1):
            os.pwrite(fds[me], bytes([i]), me)
            counts[me], other = i, counts[1 - me]
            seen = os.pread(fds[me], 2, 0)
            assert seen[me] == i and seen[1 - me] >= other, (seen, i, other)

    together(lambda: count(0), lambda: count(1))


def appends_are_read_back():
    (a / "f").touch()
    fds, whole = [os.open(where / "f", os.O_RDWR | os.O_APPEND) for where in (a, b)], b""
    for i in range(12):
        record = bytes([65 + i]) * (PAGE if i % 4 < 2 else 100)
        os.write(fds[i % 2], record)
        whole += record
        assert os.pread(fds[i % 2], 1 << 20, 0) == whole, i


def a_dirty_page_does_not_undo_writes_of_another():
    here, there = both(bytes(PAGE), os.O_RDWR)
    mapping = mmap.mmap(here, PAGE)

    def count(fd, at):
        for i in range(1, 2 * ROUNDS + 1):
            assert os.pread(fd, 1, at)[0] == i - 1
            if fd == here:
                mapping[0] = i
            time.sleep(0.001)
            os.pwrite(fd, bytes([i]), at)

    together(lambda: count(here, 1), lambda: count(there, 2))
    assert os.pread(there, 3, 0) == bytes([2 * ROUNDS] * 3)


def both_create_and_remove_one_name():
    def fight(where):
        for _ in range(3 * ROUNDS // 2):
            (where / "f").write_bytes(b"x")
            (where / "f").unlink(missing_ok=True)

    together(lambda: fight(a), lambda: fight(b))


def shared_mappings():
    here, there = (mmap.mmap(fd, 2 * PAGE) for fd in both(bytes(2 * PAGE), os.O_RDWR))
    for i in range(1, 21):
        here[i] = i
        assert there[i] == i
        here, there = there, here
    assert (b / "f").read_bytes()[:21] == bytes(range(21))


def private_mappings():
    writer, reader = both(b"o" * 2 * PAGE)
    private = mmap.mmap(reader, 2 * PAGE, mmap.MAP_PRIVATE)
    private[0:1] = b"p"
    for letter in b"x", b"y":
        os.pwrite(writer, letter * 2 * PAGE, 0)
        assert private[::PAGE] == b"p" + letter


def a_mapped_file_is_written_anew():
    _, reader = both(b"o" * 4 * PAGE)
    mapping = mmap.mmap(reader, 4 * PAGE, prot=mmap.PROT_READ)
    for letter in b"x", b"y":
        (a / "f").write_bytes(letter * 4 * PAGE)
        assert mapping[::PAGE] == letter * 4


def a_mapping_grows_with_what_its_first_page_says():
    writer, reader = both(b"0" * PAGE)
    peek = map_unchecked(reader, 10 * PAGE)
    for i in range(1, 9):
        os.pwrite(writer, b"x" * PAGE, i * PAGE)
        os.pwrite(writer, b"%d" % i, 0)
        assert [peek(0), peek(i * PAGE), peek((i + 1) * PAGE)] == [b"%d" % i, b"x", None]


def a_mapping_grows_unasked():
    writer, reader = both(b"")
    peek = map_unchecked(reader, 2 * PAGE)
    for at in 0, PAGE:
        os.pwrite(writer, b"x", at)
        os.fsync(writer)
        eventually(lambda: peek(at) == b"x")


def seeking_the_end_beside_a_busy_neighbour():
    writer, reader = both(b"")
    neighbour, size = os.open(a / "neighbour", os.O_CREAT | os.O_WRONLY), 0
    last = ROUNDS // 2

    def disturb():
        while size < last:
            os.pwrite(neighbour, b"x", 0)
            time.sleep(0.001)

    def seek():
        nonlocal size
        try:
            for size in range(1, last + 1):
                os.pwrite(writer, b"x", size - 1)
                assert os.lseek(reader, 0, os.SEEK_END) == size
        finally:
            size = last

    together(disturb, seek)


def a_working_directory_follows_moves():
    (a / "old/here").mkdir(parents=True)
    os.chdir(b / "old/here")
    for moves, place in (
        ([("old", "new")], "new/here"),
        ([("new/here", "up"), ("new", "up/down")], "up"),
    ):
        for old, new in moves:
            (a / old).rename(a / new)
        os.fsync(os.open(a, os.O_RDONLY))
        eventually(lambda: Path.cwd() == b / place)
    assert os.listdir("..") == ["up"]


def directories_move_out_of_a_busy_parent():
    """The kernel only tries the old parent's lock, which each call that creates a file holds."""
    jobs, over = [f"job{nr}" for nr in range(8)], threading.Event()
    (a / "done").mkdir()
    for job in *jobs, "used":
        (a / "new" / job).mkdir(parents=True)
        (a / "new" / job / "f").write_text(job)
        (b / "new" / job / "f").stat()
    os.chdir(b / "new/used")

    def create():
        while not over.is_set():
            (b / "new" / f"{threading.get_ident()}.{time.monotonic_ns()}").touch()

    def move():
        try:
            for job in jobs:
                (a / "new" / job).rename(a / "done" / job)
                assert (b / "done" / job / "f").read_text() == job
            (a / "new/used").rename(a / "done/used")
            os.fsync(os.open(a, os.O_RDONLY))
            time.sleep(2)  # The mount's first attempt to tell the kernel.
        finally:
            over.set()

    together(move, create, create, create)
    eventually(lambda: os.stat("..").st_ino == (a / "done").stat().st_ino)
    assert Path.cwd() == b / "done/used"


def a_directory_in_use_is_renamed():
    (a / "old").mkdir()
    os.chdir(b / "old")
    listing = os.open(".", os.O_RDONLY)
    (a / "old").rename(a / "new")
    Path("made").touch()
    assert os.listdir(listing) == os.listdir(a / "new") == ["made"]
    assert not (b / "old").exists() and (b / "new").exists()
    assert Path.cwd() == b / "new"


def an_open_file_outlives_its_name():
    writer, reader = both(b"kept")
    os.close(writer)
    (a / "f").unlink()
    time.sleep(1)  # Several scans for orphans.
    assert (os.fstat(reader).st_nlink, os.read(reader, 9)) == (0, b"kept")


def files_that_were_looked_at_are_deleted():
    def free():
        space = os.statvfs(a)
        return space.f_bfree * space.f_frsize

    before, content = free(), b"x" * (32 << 20)
    for path in a / "seen", a / "moved", a / "open", b / "made":
        path.write_bytes(content)
    os.link(b / "seen", b / "linked")
    (b / "moved").rename(b / "here")
    with open(b / "open", "rb") as held:
        for path in a.iterdir():
            path.unlink()
        assert os.fstat(held.fileno()).st_nlink == 0
    time.sleep(1)  # Free space may be remembered for so long.
    while free() < before - len(content) // 2:
        time.sleep(0.2)


if __name__ == "__main__":
    a, b = Path(sys.argv[2]), Path(sys.argv[3])
    globals()[sys.argv[1]]()
