"""Turns a seed into the files, the processes and the mixture of calls with which main.py runs it.

Each seed leaves out many kinds of calls and stresses a few. An even mixture would always have a
writer on each node and would drop the pages all the time, so most states would never arise.

Invariant: the seed decides everything here. It does not decide how the processes interleave.
"""

import mmap, random
from history import SLOT

PAGE_SLOTS = mmap.PAGESIZE // SLOT
NODES = (0, 1)
ROUNDS = 2
# Of every four seeds, one has a wide file and one is a storm.
KINDS, WIDE, STORM = 4, 1, 0
STEPS_PER_ROUND = 96
# Every second page of the wide file makes more requests than the kernel sends to a mount at once.
WIDE_PAGES = 1400
# A storm's cold file has so many pages that a read of a random one mostly waits for the device.
COLD_PAGES = 64
# One node creates all busy files of a storm, so that they share a cluster lock.
STORM_CREATOR = 0

ACTIONS = {
    "read": 10, "write": 8, "copy": 5, "recall_into_mapping": 1, "sweep": 0.5, "resize": 2,
    "check_size": 1, "reserve": 0.3, "sync": 1.5, "forget": 2, "close": 2, "unmap": 1.5,
    "touch": 1.5, "release": 1, "locked_turn": 1.5, "poll": 0.5, "burst": 0.5,
}
# Page faults of several files meet the loss of their common cluster lock again and again.
STORM_ACTIONS = {"poll": 8, "burst": 6, "skim": 5, "write": 3, "resize": 1}
STORM_WRITES = {"pwrite": 3, "store": 2}
# On a full device nothing is resized or released, and all writes are stores.
FULL_ACTIONS = {
    "read": 4, "write": 10, "free": 2, "fill": 1, "sync": 1, "forget": 1, "close": 2, "unmap": 2, "touch": 2,
}
FULL_READS = {"pread": 2, "load": 4, "seek": 1}
FULL_PAGES = [12, 40, 300]
READS = {"pread": 2, "aio": 1, "io_uring": 0.5, "load": 4, "sendfile": 1, "seek": 2}
WRITES = {"pwrite": 2, "aio": 1, "io_uring": 0.5, "store": 4, "punch": 1}
COPIES = {"into_mapping": 3, "from_mapping": 2, "copy_file_range": 1, "sendfile": 1}


class File:
    """Sizes count slots. No call cuts off the first `fixed` slots, or grows the file beyond `most`."""

    def __init__(self, number, rng, fixed, most):
        self.number, self.fixed, self.most = number, fixed, most
        self.size = rng.randint(max(fixed, 1), most)
        # Files that one node creates share a cluster lock.
        self.creator = rng.choice(NODES)
        self.filled = range(self.size)
        # For each round, the nodes on which the file is opened for writing.
        self.writers = [()] * ROUNDS


def changing_file(number, rng, page_counts):
    slots = rng.choice(page_counts) * PAGE_SLOTS
    file = File(number, rng, rng.choice([0, slots, slots - 3, slots - 3]), slots + 5 * PAGE_SLOTS)
    file.filled = range(rng.choice([0, file.size // 3, file.size]))
    file.writers = [rng.choice([(0,), (1,), NODES, NODES]) for _ in range(ROUNDS)]
    return file


def skewed(weights, rng):
    """Returns the weights with some left out and some raised. The heaviest is never left out."""
    heaviest = max(weights, key=weights.get)
    factor = lambda name: rng.choice([1, 1, 3] if name == heaviest else [0, 1, 1, 3])
    return {name: weight * factor(name) for name, weight in weights.items()}


class Plan:
    def __init__(self, seed, is_full):
        rng = random.Random(seed)
        self.seed, self.is_full = seed, is_full
        self.workers = rng.choice([4, 6, 8])
        self.actions, self.reads, self.writes, self.copies = (
            skewed(weights, rng) for weights in (ACTIONS, READS, WRITES, COPIES))
        self.most_handles = rng.choice([2, 4, 8])
        self.direct_share = rng.choice([0, 0.2, 0.5])
        self.echo_share = rng.choice([0.3, 0.8])
        self.changing = [changing_file(n, rng, [3, 6, 12, 40]) for n in range(rng.randint(1, 3))]
        if seed % KINDS == STORM:
            self.make_storm(rng)
        if is_full:
            self.make_full(rng)
        self.steps = STEPS_PER_ROUND // self.workers
        # Nothing changes this file, so it can be released again and again.
        self.archived = File(len(self.changing), rng, 16 * PAGE_SLOTS, 16 * PAGE_SLOTS)
        self.files = [*self.changing, self.archived]
        # These files are released between the rounds, with whatever is open and mapped of them.
        self.released = [self.archived] + [file for file in self.changing if rng.random() < 0.5]
        if is_full:
            self.released = []
        self.wide, self.cold = None, None
        if seed % KINDS == WIDE:
            self.wide = self.add_file(rng, WIDE_PAGES)
            self.wide.filled, self.wide.writers = range(0), [NODES] * ROUNDS
        if seed % KINDS == STORM:
            self.cold = self.add_file(rng, COLD_PAGES)
            self.cold.creator = STORM_CREATOR

    def add_file(self, rng, pages):
        self.files.append(File(len(self.files), rng, pages * PAGE_SLOTS, pages * PAGE_SLOTS))
        return self.files[-1]

    def make_full(self, rng):
        self.actions, self.reads, self.writes = FULL_ACTIONS, FULL_READS, {"store": 1}
        self.changing = [changing_file(n, rng, FULL_PAGES) for n in range(2)]
        for file in self.changing:
            file.fixed, file.filled = file.size, range(file.size // 8)

    def make_storm(self, rng):
        self.workers, self.most_handles, self.direct_share = 12, 16, 0.5
        self.actions, self.reads, self.writes = STORM_ACTIONS, {"load": 1}, STORM_WRITES
        self.changing = [changing_file(n, rng, [1, 2]) for n in range(2)]
        for file in self.changing:
            file.fixed, file.filled = file.fixed or file.size, range(file.size)
            file.creator, file.writers = STORM_CREATOR, [NODES] * ROUNDS
