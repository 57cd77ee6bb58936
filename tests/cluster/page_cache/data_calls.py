"""The ways in which a worker reads, writes and copies slots. Each records its call for the oracle.

Invariants:
- The caller keeps the slots inside the file (size_guard.py), so a short count is a failure.
- Handles are opened before a call's record begins, which keeps the recorded times tight.
"""

import ctypes, errno, os
from file_calls import PUNCH_HOLE, Uring, fallocate
from handles import READING, WRITING
from history import OWN_WORDS, SLOT, ZEROS
from recall_calls import Aio, address

MOST_SEEKS = 4
# The mount needs this file to protect a read into a mapping. User-Mode Linux lacks it.
SYNCHRONOUS_LOSS = None if os.path.exists("/proc/self/syscall") else "lost read without /proc"


def expect(what, found, wanted):
    assert found == wanted, f"{what} is {found}, not {wanted}"


def in_pieces(move, length):
    """Repeats `move(done)`, a call that may move fewer bytes than it is asked to."""
    done = 0
    while done < length:
        moved = move(done)
        assert moved > 0, f"the file ends after {done} of {length} bytes"
        done += moved


class DataCalls:
    def __init__(self, files, journal, handles, rng):
        self.files, self.journal, self.handles, self.rng = files, journal, handles, rng
        self.aio, self.sink = Aio(1), os.memfd_create("sink")
        try:
            self.uring = Uring()
        except OSError:
            # Containers and hardened hosts forbid io_uring.
            self.uring = None

    def transfer(self, way, fd, buffer, slot, writes, meanwhile=lambda: None):
        """Reads or writes all of `buffer`. With AIO, `meanwhile` runs while the request is out."""
        at, length = slot * SLOT, len(buffer)
        if way in ("pread", "pwrite"):
            expect("the count", (os.pwritev if writes else os.preadv)(fd, [buffer], at), length)
        elif way == "io_uring" and self.uring:
            expect("the count", self.uring.submit(writes, fd, address(buffer), length, at, 0), length)
        else:
            self.aio.submit(fd, buffer, at, writes)
            meanwhile()
            self.aio.finish(1)

    def learn_size(self, file, node, slots):
        """Does what limits.md asks before a call that uses the size which the kernel has cached."""
        if slots.stop > max(file.fixed, self.files.guards[file.number].known[node]):
            self.refresh_size(file, node, "outdated size")

    def refresh_size(self, file, node, excuse):
        guard, descriptor = self.files.guards[file.number], self.handles.descriptor(file, node, READING)
        with self.journal.call("fstat", file.number, node, excuse=excuse):
            expect("the size", os.fstat(descriptor.fd).st_size, guard.size * SLOT)
        guard.learned(node)

    def mapping(self, file, node, slots, must_write):
        mapping = self.handles.mapping(file, node, must_write)
        self.learn_size(file, node, slots)
        return mapping

    def source(self, way, file, node, slots):
        descriptor = self.handles.descriptor(file, node, READING)
        if way != "pread":
            self.learn_size(file, node, slots)
        return descriptor

    def destination(self, file, node):
        return self.handles.descriptor(file, node, WRITING, appends=False)

    def read(self, way, file, node, slots):
        if way == "seek":
            self.seek(file, node, slots)
        elif way == "load":
            self.load(self.mapping(file, node, slots, must_write=False), slots)
        else:
            self.read_by(way, self.source(way, file, node, slots), slots)

    def load(self, mapping, slots):
        with self.journal.call(f"load from {mapping}", mapping.file.number, mapping.node, slots) as c:
            data = mapping.window(slots).raw
            c.saw(data)

    def read_by(self, way, source, slots):
        at, data = slots.start * SLOT, bytearray(len(slots) * SLOT)
        with self.journal.call(f"{way} from {source}", source.file.number, source.node, slots) as c:
            if way == "sendfile":
                self.send(self.sink, 0, source.fd, at, len(data))
                os.preadv(self.sink, [data], 0)
            else:
                self.transfer(way, source.fd, data, slots.start, writes=False)
            c.saw(data)

    def send(self, to_fd, to, from_fd, at, length):
        os.lseek(to_fd, to, os.SEEK_SET)
        in_pieces(lambda done: os.sendfile(to_fd, from_fd, at + done, length - done), length)

    def seek(self, file, node, slots):
        """Looks for holes as `cp` does. To call slots a hole is to have read zeros in them."""
        source, slot = self.handles.descriptor(file, node, READING), slots.start
        whences = [("SEEK_DATA", os.SEEK_DATA), ("SEEK_HOLE", os.SEEK_HOLE)] * MOST_SEEKS
        for name, whence in whences[self.rng.randrange(2) :]:
            with self.journal.call(f"{name} from slot {slot} of {source}", file.number, node) as c:
                try:
                    found = os.lseek(source.fd, slot * SLOT, whence) // SLOT
                except OSError as e:
                    if (e.errno, whence) != (errno.ENXIO, os.SEEK_DATA):
                        raise
                    found = slots.stop
                assert found >= slot, f"{name} went back to slot {found}"
                first, stop = (slot, found) if whence == os.SEEK_DATA else (found, found + 1)
                c.slots = range(first, min(stop, slots.stop))
                c.seen = [0] * len(c.slots)
            slot = found
            if slot >= slots.stop:
                return

    def write(self, way, file, node, slots):
        if way == "store":
            self.store(self.mapping(file, node, slots, must_write=True), slots)
        elif way == "punch":
            to = self.destination(file, node)
            with self.journal.call(f"punch by {to}", file.number, node, slots, writes=ZEROS, is_punch=True):
                fallocate(to.fd, PUNCH_HOLE, slots.start * SLOT, len(slots) * SLOT)
        else:
            self.write_by(way, self.destination(file, node), slots)

    def write_by(self, way, to, slots, offset=None):
        """`offset` is the slot that the call names, if O_APPEND shall put the data elsewhere."""
        with self.journal.call(f"{way} to {to}", to.file.number, to.node, slots, writes=OWN_WORDS) as c:
            self.transfer(way, to.fd, c.data(), slots.start if offset is None else offset, writes=True)

    def store(self, mapping, slots):
        where = mapping.file.number, mapping.node, slots
        with self.journal.call(f"store to {mapping}", *where, writes=OWN_WORDS, is_store=True) as c:
            data = c.data()
            start = address(data)
            for i, slot in enumerate(slots):
                ctypes.memmove(mapping.address + slot * SLOT, start + i * SLOT, SLOT)

    def copy(self, way, source, destination, meanwhile=lambda: None):
        """`source` and `destination` are each a file, a node and slots. They do not overlap."""
        (from_file, _, from_slots), (file, node, slots) = source, destination
        record = lambda what, **fields: self.journal.call(
            what, file.number, node, slots, writes=(from_file.number, from_slots.start), **fields)
        queue = self.rng.choice([None, None, None, None, "aio", "aio", "io_uring"])
        at, to_at, length = from_slots.start * SLOT, slots.start * SLOT, len(slots) * SLOT
        if way == "into_mapping":
            how = queue or "pread"
            origin, to = self.source(how, *source), self.mapping(*destination, must_write=True)
            excuse = "lost asynchronous read" if queue else SYNCHRONOUS_LOSS
            with record(f"{how} from {origin} into {to}", is_store=True, may_be_lost=excuse):
                self.transfer(how, origin.fd, to.window(slots), from_slots.start, False, meanwhile)
        elif way == "from_mapping":
            how = queue or "pwrite"
            origin, to = self.mapping(*source, must_write=False), self.destination(file, node)
            with record(f"{how} from node {origin.node} {origin} to {to}"):
                self.transfer(how, to.fd, origin.window(from_slots), slots.start, True, meanwhile)
        else:
            origin, to = self.source(way, *source), self.destination(file, node)
            with record(f"{way} from node {origin.node} {origin} to {to}"):
                if way == "sendfile":
                    self.send(to.fd, to_at, origin.fd, at, length)
                else:
                    move = lambda n: os.copy_file_range(origin.fd, to.fd, length - n, at + n, to_at + n)
                    in_pieces(move, length)
