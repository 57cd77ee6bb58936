"""Records every call of a seed, so that oracle.py can judge the calls and a report can show them.

A file consists of slots, which are smaller than pages. A write fills each slot with one word that
names the write and the slot, so every word that is read tells where it came from.

Invariants:
- A call is in its journal before it begins, so the journal also shows a call that hangs or crashes.
- All processes take their times from one clock, and a call's times enclose its effect.
"""

import array, math, os, pickle, tempfile, time
from contextlib import contextmanager

SLOT = 512
WORDS = SLOT // 8
CALLS_PER_PROCESS = 1_000_000
# What a call writes, unless it copies.
OWN_WORDS, ZEROS = "own words", "zeros"


class Call:
    # OWN_WORDS, ZEROS, or the file and the first slot from which the call copies.
    writes = None
    # For each slot, the word that was read, or a tuple if the slot held several words.
    seen = None
    # For the time during which a file lock was held: the lock's family, and whether it is exclusive.
    holds = None
    # True if the call writes by changing a mapping.
    is_store = False
    is_punch = False
    # For a read into a mapping that the manual allows to be lost: the name of that excuse.
    may_be_lost = None
    # For a call that a worker makes only because of a limit: the name of that excuse.
    excuse = None
    # For a refused mmap: the call that opened its descriptor.
    opening = None
    outcome = ""
    end = math.inf

    def __init__(self, number, what, file, node, slots):
        self.number, self.what, self.file, self.node, self.slots = number, what, file, node, slots
        self.begin = time.monotonic()

    def word(self, slot):
        return self.number << 32 | slot + 1

    def data(self):
        return bytearray().join(self.word(s).to_bytes(8, "little") * WORDS for s in self.slots)

    def saw(self, data):
        words = array.array("Q", bytes(data))
        self.seen = []
        for at in range(0, len(words), WORDS):
            slot = words[at : at + WORDS]
            self.seen.append(slot[0] if slot[1:] == slot[:-1] else tuple(set(slot)))

    def describe(self, origin):
        slots = self.slots
        text = f"{self.begin - origin:8.4f}..{self.end - origin:.4f} {name_of(self.number)}"
        text += f" node {self.node} file {self.file}: {self.what}"
        if slots:
            text += f", slots {slots[0]}..{slots[-1]}" + f" by {slots.step}" * (slots.step > 1)
        if isinstance(self.writes, tuple):
            text += ", from file {} slot {}".format(*self.writes)
        return f"{text} {self.outcome}".rstrip()


def name_of(number):
    """A call's name consists of its process and its place in that process."""
    return "{}.{}".format(*divmod(number, CALLS_PER_PROCESS))


def describe_word(word):
    return f"{name_of(word >> 32)}'s slot {(word & 0xFFFFFFFF) - 1}" if word else "zeros"


class Journal:
    """The calls of one process. The parent creates the journal and reads it."""

    def __init__(self, process):
        self.file = tempfile.TemporaryFile("a+b", buffering=0)
        self.number = process * CALLS_PER_PROCESS

    @contextmanager
    def call(self, what, file, node, slots=range(0), **fields):
        self.number += 1
        call = Call(self.number, what, file, node, slots)
        vars(call).update(fields)
        self.file.write(pickle.dumps(call))
        yield call
        call.end = time.monotonic()
        self.file.write(pickle.dumps(call))

    def length(self):
        return os.fstat(self.file.fileno()).st_size

    def calls(self):
        latest, length = {}, self.length()
        with open(f"/proc/self/fd/{self.file.fileno()}", "rb") as records:
            while records.tell() < length:
                call = pickle.load(records)
                latest[call.number] = call
        return list(latest.values())
