"""One process of a seed: it chooses steps by the plan's weights, and makes their calls.

A worker has a home node but also uses the other node. So one worker can write on one node and
read on the other in the next moment, which is when a cache is most likely to be wrong.

Invariant: a worker holds one file lock at most, and closes nothing while it holds a POSIX lock.
"""

import fcntl, mmap, os, random, struct, time
from contextlib import contextmanager, suppress
from data_calls import DataCalls
from file_calls import call, libc
from handles import BOTH, READING, Handles, MappingRefused
from history import SLOT
from plan import NODES, PAGE_SLOTS
from size_calls import SizeCalls

MS_ASYNC, MS_SYNC = 1, 4
# A poll lasts long enough to see a write that the other node makes after taking the lock.
POLLS, POLL_PAUSE_SECONDS = 100, 0.001
BURST_WRITES, BURST_PAUSE_SECONDS = 6, 0.01
SKIM_READS = 6
# These steps close no descriptor.
LOCKED_ACTIONS = ["read", "write", "write", "copy", "resize"]


class Worker:
    def __init__(self, files, number, journal):
        self.files, self.plan, self.number, self.journal = files, files.plan, number, journal
        self.rng = random.Random(f"{files.plan.seed} {number}")
        self.handles = Handles(files, journal, self.rng)
        self.data = DataCalls(files, journal, self.handles, self.rng)
        self.sizes = SizeCalls(self.data)

    def run_round(self, number):
        self.handles.round = number
        wide_step = self.rng.randrange(self.plan.steps)
        for step in range(self.plan.steps):
            if self.plan.wide and (self.number, number, step) == (0, 0, wide_step):
                self.sweep(self.plan.wide)
            with suppress(MappingRefused):
                getattr(self, self.pick(self.plan.actions))()
            self.handles.trim(self.plan.most_handles)

    def audit(self):
        """Reads all that the worker's handles show. Nothing changes meanwhile."""
        for handle in self.handles.mappings + self.handles.descriptors:
            slots = range(self.files.guards[handle.file.number].size)
            if not slots or handle.file is self.plan.wide:
                continue
            if handle in self.handles.mappings:
                self.data.learn_size(handle.file, handle.node, slots)
                self.data.load(handle, slots)
            elif handle.flags & os.O_ACCMODE in READING:
                self.data.read_by("pread", handle, slots)

    def pick(self, weights):
        return self.rng.choices(list(weights), weights.values())[0]

    def node(self, among=NODES):
        home = self.number % len(NODES)
        return home if home in among and self.rng.random() < 0.8 else self.rng.choice(among)

    def readable(self):
        return self.rng.choice(self.plan.changing * 3 + [self.plan.archived])

    def writable(self):
        file = self.rng.choice(self.plan.changing)
        return file, self.node(file.writers[self.handles.round])

    @contextmanager
    def reach(self, file):
        """Yields a number of slots that the file is sure to have until the block ends."""
        if file.fixed > 0 and self.rng.random() < 0.7:
            yield file.fixed
            return
        guard = self.files.guards[file.number]
        with guard.held():
            yield guard.size

    def slots(self, reach):
        """Returns a part of a page, a few pages or nearly all, often on page boundaries."""
        rng = self.rng
        count = rng.randint(1, min(reach, rng.choice([3, 3 * PAGE_SLOTS, reach])))
        first = rng.randint(0, reach - count)
        if rng.random() < 0.7:
            return range(first, first + count)
        first -= first % PAGE_SLOTS
        return range(first, min(reach, first + count + -count % PAGE_SLOTS))

    def echo(self, file, slots, reach):
        """Often reads what was just written, together with its neighbours."""
        around = range(max(0, slots.start - PAGE_SLOTS), min(reach, slots.stop + PAGE_SLOTS))
        if self.rng.random() < self.plan.echo_share:
            self.data.read(self.pick(self.plan.reads), file, self.rng.choice(NODES), around)

    def read(self):
        file = self.readable()
        with self.reach(file) as reach:
            if reach > 0:
                self.data.read(self.pick(self.plan.reads), file, self.node(), self.slots(reach))

    def poll(self):
        """Keeps loading from mappings, so that a page is faulted in as soon as it has been dropped."""
        file = self.rng.choice(self.plan.changing)
        if file.fixed == 0:
            return
        mapping = self.handles.mapping(file, self.node(), must_write=False)
        for _ in range(POLLS):
            self.data.load(mapping, range(min(file.fixed, 3 * PAGE_SLOTS)))
            time.sleep(self.rng.random() * POLL_PAUSE_SECONDS)

    def burst(self):
        """Writes at short intervals, so that a write also arrives while the node is losing its lock."""
        file, node = self.writable()
        if file.fixed == 0:
            return
        to = self.data.destination(file, node)
        for _ in range(BURST_WRITES):
            self.data.write_by("pwrite", to, self.slots(file.fixed))
            time.sleep(self.rng.random() * BURST_PAUSE_SECONDS)

    def skim(self):
        """Reads from the slow device, so that a node which is losing its lock must wait for a user."""
        file = self.plan.cold
        source = self.handles.open(file, self.node(), os.O_RDONLY | os.O_DIRECT)
        for slot in self.rng.sample(range(file.fixed), SKIM_READS):
            self.data.read_by("pread", source, range(slot, slot + 1))
        self.handles.close(source)

    def write(self):
        file, node = self.writable()
        with self.reach(file) as reach:
            if reach > 0:
                slots = self.slots(reach)
                self.data.write(self.pick(self.plan.writes), file, node, slots)
                self.echo(file, slots, reach)

    def copy(self):
        self.copy_from(self.readable(), self.pick(self.plan.copies))

    def recall_into_mapping(self):
        self.files.release(self.journal, self.rng, self.plan.archived, self.node())
        self.copy_from(self.plan.archived, "into_mapping")

    def copy_from(self, source, way):
        file, node = self.writable()
        # Real nodes share no memory, and the kernel refuses copy_file_range between two mounts.
        stays = way in ("into_mapping", "copy_file_range") or self.rng.random() < 0.85
        with self.reach(source) as source_reach, self.reach(file) as reach:
            if min(reach, source_reach) == 0:
                return
            slots = self.slots(reach)[:source_reach]
            first = self.rng.randint(0, source_reach - len(slots))
            if source is file and first != slots.start:
                slots = slots[: abs(first - slots.start)]
            elif source is file:
                return
            origin = source, node if stays else 1 - node, range(first, first + len(slots))
            self.data.copy(way, origin, (file, node, slots), lambda: self.touch(file, 1 - node))
            self.echo(file, slots, reach)

    def sweep(self, file=None):
        """Updates scattered pages under flock, and has the other node go on with the last of them."""
        file, node = (file, self.node()) if file else self.writable()
        if file.fixed == 0:
            return
        slots = range(self.rng.randrange(PAGE_SLOTS - 1), file.fixed - 1, 2 * PAGE_SLOTS)
        descriptor = self.handles.open(file, node, os.O_RDWR)
        mapping = self.handles.map(descriptor)
        self.lock("flock", descriptor, True, range(file.most))
        is_closed = self.rng.random() < 0.3
        with self.holding("flock", descriptor, True, range(file.most)):
            if is_closed:
                # The mapping keeps the lock until it is unmapped.
                self.handles.close(descriptor)
            self.data.store(mapping, slots)
        if is_closed or self.rng.random() < 0.8:
            self.handles.unmap(mapping)
        if not is_closed:
            self.unlock("flock", descriptor)
        last = slots[-1]
        self.data.read("pread", file, 1 - node, range(last, last + 1))
        self.data.write("pwrite", file, 1 - node, range(last + 1, last + 2))

    def resize(self):
        self.sizes.resize(*self.writable())

    def check_size(self):
        file = self.rng.choice(self.plan.changing)
        with self.files.guards[file.number].held():
            self.sizes.check_end(file, self.node())

    def reserve(self):
        self.sizes.reserve(self.node())

    def sync(self):
        for handle in self.some(self.handles.mappings + self.handles.descriptors):
            with self.journal.call(f"sync of {handle}", handle.file.number, handle.node):
                if handle in self.handles.mappings:
                    flags = self.rng.choice([MS_SYNC, MS_SYNC, MS_ASYNC])
                    call(libc.msync, handle.address, handle.file.most * SLOT, flags)
                else:
                    os.fsync(handle.fd)

    def forget(self):
        """Has the kernel drop pages, as it does when memory is short."""
        for handle in self.some(self.handles.mappings) + self.some(self.handles.descriptors):
            with self.journal.call(f"DONTNEED of {handle}", handle.file.number, handle.node):
                if handle in self.handles.mappings:
                    call(libc.madvise, handle.address, handle.file.most * SLOT, mmap.MADV_DONTNEED)
                else:
                    os.posix_fadvise(handle.fd, 0, 0, os.POSIX_FADV_DONTNEED)

    def close(self):
        for descriptor in self.some(self.handles.descriptors):
            self.handles.close(descriptor)

    def unmap(self):
        for mapping in self.some(self.handles.mappings):
            self.handles.unmap(mapping)

    def some(self, handles):
        return [self.rng.choice(handles)] if handles else []

    def touch(self, file=None, node=None):
        """Takes a file's cluster lock, for reading or for writing, without using the file's data."""
        file, node = (file, node) if file else (self.readable(), self.node())
        function = self.rng.choice([os.stat, os.utime])
        with self.journal.call(function.__name__, file.number, node):
            function(self.files.path(file, node))

    def release(self):
        self.files.release(self.journal, self.rng, self.readable(), self.node())

    def locked_turn(self):
        file, node = self.writable()
        kind, is_exclusive = self.rng.choice(["flock", "OFD", "POSIX"]), self.rng.random() < 0.7
        descriptor = self.handles.descriptor(file, node, BOTH if is_exclusive else READING)
        slots = range(file.most) if kind == "flock" else self.slots(file.most)
        self.lock(kind, descriptor, is_exclusive, slots)
        with self.holding(kind, descriptor, is_exclusive, slots), suppress(MappingRefused):
            for action in self.rng.sample(LOCKED_ACTIONS, 2):
                getattr(self, action)()
        self.unlock(kind, descriptor)

    def lock(self, kind, descriptor, is_exclusive, slots):
        with self.journal.call(f"{kind} lock by {descriptor}", descriptor.file.number, descriptor.node):
            if kind == "flock":
                fcntl.flock(descriptor.fd, fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH)
            else:
                lock_range(kind, descriptor.fd, fcntl.F_WRLCK if is_exclusive else fcntl.F_RDLCK, slots)

    def holding(self, kind, descriptor, is_exclusive, slots):
        where = descriptor.file.number, descriptor.node, slots
        holds = "flock" if kind == "flock" else "fcntl", is_exclusive
        return self.journal.call(f"holding of the {kind} lock", *where, holds=holds)

    def unlock(self, kind, descriptor):
        with self.journal.call(f"{kind} unlock", descriptor.file.number, descriptor.node):
            if kind == "flock":
                fcntl.flock(descriptor.fd, fcntl.LOCK_UN)
            else:
                lock_range(kind, descriptor.fd, fcntl.F_UNLCK, range(descriptor.file.most))


def lock_range(kind, fd, mode, slots):
    request = struct.pack("hhqqi4x", mode, os.SEEK_SET, slots.start * SLOT, len(slots) * SLOT, 0)
    fcntl.fcntl(fd, fcntl.F_OFD_SETLKW if kind == "OFD" else fcntl.F_SETLKW, request)
