"""The worker of a seed whose data device is full, apart from a few blocks now and then.

A page of a hole may be refused. The worker therefore stores and loads by system calls, which get
EFAULT where a program would get SIGBUS.

Invariant: a store that was not refused counts as written, so the oracle demands its bytes.
"""

import errno, mmap, os
from data_calls import DataCalls, expect
from file_calls import call, fallocate, libc
from history import OWN_WORDS, SLOT
from plan import NODES, PAGE_SLOTS
from worker import Worker

REFUSED = "hole on a full device"


def filler(files, node):
    return open(f"{files.directories[node]}/filler", "ab", buffering=0)


def fill_device(files, journal, node):
    with journal.call("filling of the device", "filler", node), filler(files, node) as file:
        try:
            fallocate(file.fileno(), 0, 0, 1 << 40)
        except OSError as e:
            expect("the error", e.errno, errno.ENOSPC)


def fill_all_pools(files, journal):
    for node in NODES * 2:
        fill_device(files, journal, node)


def empty_device(files):
    """Makes room for the next seed. Removing a file that both nodes know frees its blocks late."""
    with filler(files, 0) as file:
        file.truncate(0)
        os.fsync(file.fileno())


class FullCalls(DataCalls):
    def store(self, mapping, slots):
        for slot in slots[: 2 * PAGE_SLOTS]:
            where = mapping.file.number, mapping.node, range(slot, slot + 1)
            with self.journal.call(f"store to {mapping}", *where, writes=OWN_WORDS, is_store=True) as c:
                os.pwrite(self.sink, c.data(), 0)
                try:
                    expect("the count", os.preadv(self.sink, [mapping.window(c.slots)], 0), SLOT)
                except OSError as e:
                    expect("the error", e.errno, errno.EFAULT)
                    c.writes, c.excuse = None, REFUSED
            if c.excuse:
                return

    def load(self, mapping, slots):
        def read():
            start = mapping.address + slots.start * SLOT
            return os.pread(self.sink, call(libc.pwrite, self.sink, start, len(slots) * SLOT, 0), 0)

        self.read_some(f"load from {mapping}", mapping, slots, read, errno.EFAULT)

    def read_by(self, way, source, slots):
        read = lambda: os.pread(source.fd, len(slots) * SLOT, slots.start * SLOT)
        self.read_some(f"pread from {source}", source, slots, read, errno.ENOSPC)

    def read_some(self, what, handle, slots, read, refusal):
        with self.journal.call(what, handle.file.number, handle.node, slots) as c:
            try:
                data = read()
            except OSError as e:
                expect("the error", e.errno, refusal)
                data = b""
            c.saw(data[: len(data) - len(data) % SLOT])
            if len(c.seen) < len(slots):
                c.excuse = REFUSED


class FullWorker(Worker):
    def __init__(self, files, number, journal):
        super().__init__(files, number, journal)
        self.data = FullCalls(files, journal, self.handles, self.rng)

    def fill(self):
        fill_device(self.files, self.journal, self.node())

    def free(self):
        node = self.node()
        with self.journal.call("freeing of blocks", "filler", node), filler(self.files, node) as file:
            size = os.fstat(file.fileno()).st_size
            file.truncate(max(0, size - self.rng.randint(1, 12) * mmap.PAGESIZE))
