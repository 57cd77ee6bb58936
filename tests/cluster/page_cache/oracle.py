"""Judges the history of a seed by POSIX and the manual.

A read may return what a write put into the slot, unless the write began after the read, or another
write lay wholly between the two. That holds for all ways to read and write, on any node, without
any lock or sync. A copy writes whatever a read of its source could have returned meanwhile.

Invariant: each excuse covers one file and one cause, is counted, and has its row in excuses.ts.
"""

import collections, itertools
from history import OWN_WORDS, ZEROS, describe_word
from plan import PAGE_SLOTS

HISTORY_LINES = 120
STORE_DURING_PUNCH = "store during a punch"


def overlap(a, b):
    return a.start < b.stop and b.start < a.stop


def is_mixture(word, words):
    """A read that races with a write can get some bytes of a word from each."""
    return all(any((word ^ other) >> bit & 0xFF == 0 for other in words) for bit in range(0, 64, 8))


def is_among(seen, words):
    return all(is_mixture(word, words) for word in seen) if isinstance(seen, tuple) else seen in words


def describe(words):
    return " or ".join(map(describe_word, [words] if isinstance(words, int) else sorted(words)))


class Oracle:
    def __init__(self, calls, is_before_6_6):
        self.calls, self.is_before_6_6 = sorted(calls, key=lambda c: c.begin), is_before_6_6
        self.origin = self.calls[0].begin
        self.excused = collections.Counter(c.excuse for c in calls if c.excuse)
        self.losses = sorted({c.may_be_lost for c in calls} - {None}) + [STORE_DURING_PUNCH]
        self.writes = collections.defaultdict(list)
        for call in self.calls:
            if call.writes:
                for slot in call.slots:
                    self.writes[call.file, slot].append(call)

    def failures(self):
        return itertools.chain(self.wrong_reads(), self.wrong_refusals(), self.conflicting_locks())

    def visible_writes(self, file, slot, reader, losses):
        """Yields the writes whose word `reader` may find, and None if the slot may be unwritten."""
        hidden_before = None
        for write in reversed(self.writes.get((file, slot), ())):
            end = self.end_of(write, slot)
            if write.begin > reader.end or (hidden_before and end < hidden_before):
                continue
            if end < reader.begin and write.may_be_lost not in losses:
                hidden_before = max(hidden_before or 0, self.hides_before(write, slot, losses))
            yield write
        if hidden_before is None:
            yield None

    def hides_before(self, write, slot, losses):
        """Returns the time before which another write must have ended, for `write` to replace it.

        A punch can discard a store that its node makes meanwhile. That never brings back data that
        is older than the punch.
        """
        if not (write.is_store and STORE_DURING_PUNCH in losses):
            return write.begin
        punches = [w for w in self.writes[write.file, slot] if w.is_punch and w.node == write.node]
        return min([write.begin] + [p.begin for p in punches if p.end > write.begin])

    def allowed(self, file, slot, reader, losses):
        """Returns the words that `reader` may find, following each copy back to its source."""
        words, pending, followed = set(), [(file, slot, reader)], set()
        while pending:
            file, slot, reader = pending.pop()
            for write in self.visible_writes(file, slot, reader, losses):
                if write is None or write.writes == ZEROS:
                    words.add(0)
                elif write.writes == OWN_WORDS:
                    words.add(write.word(slot))
                elif (write, slot) not in followed:
                    followed.add((write, slot))
                    source, first = write.writes
                    pending.append((source, first + slot - write.slots.start, write))
        return words

    def end_of(self, write, slot):
        """A store that races with its node's write of the same bytes has no order until both end.

        POSIX orders nothing in such a race. It shows only before Linux 6.6, where both use one page.
        """
        if not (self.is_before_6_6 and write.is_store):
            return write.end
        rivals = [w for w in self.writes[write.file, slot] if w.node == write.node and not w.is_store]
        return max([write.end] + [w.end for w in rivals if w.begin < write.end])

    def wrong_reads(self):
        for read in self.calls:
            excuses = set()
            for slot, seen in zip(read.slots, read.seen or ()):
                # The excuses for lost calls are added one by one, until they explain the slot.
                for count in range(len(self.losses) + 1):
                    if is_among(seen, self.allowed(read.file, slot, read, self.losses[:count])):
                        excuses.update(self.losses[:count][-1:])
                        break
                else:
                    yield self.explain(read, slot, seen, self.allowed(read.file, slot, read, []))
            self.excused.update(excuses)

    def explain(self, read, slot, seen, allowed):
        page = range(slot - slot % PAGE_SLOTS, slot - slot % PAGE_SLOTS + PAGE_SLOTS)
        lines = [
            f"slot {slot} of file {read.file} holds {describe(seen)}, not {describe(allowed)}, for",
            read.describe(self.origin),
            "the calls on its page (* on the slot itself), and on the file as a whole:",
        ]
        on_file = (c for c in self.calls if c.file == read.file)
        near = [c for c in on_file if not c.slots or overlap(c.slots, page)]
        before = [c for c in near if c.begin <= read.end][-HISTORY_LINES:]
        after = [c for c in near if c.begin > read.end and c.seen and slot in c.slots][:5]
        for call in before + after:
            line = ("*" if slot in call.slots else " ") + call.describe(self.origin)
            if call.seen and slot in call.slots:
                line += f" -> {describe(call.seen[slot - call.slots.start])}"
            lines.append(line)
        return "\n".join(lines)

    def wrong_refusals(self):
        for call in self.calls:
            if call.outcome != "ENODEV":
                continue
            if self.is_before_6_6 and self.may_be_offline(call.file, call.opening):
                self.excused["offline file not mapped"] += 1
            else:
                yield f"mmap was refused, but the file was online:\n{call.describe(self.origin)}"

    def may_be_offline(self, file, during):
        """A write waits until the whole file is online, so only later releases count."""
        calls = [c for c in self.calls if c.file == file]
        writes = [c for c in calls if c.what.startswith("pwrite") and c.end < during.begin]
        online = max((c.begin for c in writes), default=0)
        releases = [c for c in calls if (c.what, c.outcome) == ("release", "done")]
        return any(c.end > online and c.begin < during.end for c in releases)

    def conflicting_locks(self):
        for a, b in itertools.combinations([c for c in self.calls if c.holds], 2):
            is_same_lock = (a.file, a.holds[0]) == (b.file, b.holds[0]) and overlap(a.slots, b.slots)
            if is_same_lock and (a.holds[1] or b.holds[1]) and b.begin < a.end:
                yield "two locks conflict:\n" + "\n".join(c.describe(self.origin) for c in (a, b))
