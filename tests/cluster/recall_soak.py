"""recall_soak.py SECONDS PAUSE_MS MOUNT MOUNT: the load and the checks of recall_soak.ts.

Files consist of slots, smaller than pages, each written by one worker. Every word of a slot names
its place and counts its writes. A read must see at least the write that had ended when it began,
and at most the one that had begun when it ended.
"""

import array, collections, errno, mmap, os, random, signal, sys, tempfile, time
from recall_calls import *

SECONDS, PAUSE, MOUNTS = float(sys.argv[1]), float(sys.argv[2]) / 1000, sys.argv[3:]
FILES, WORKERS, SLOT, SLOTS, BLOCK = 6, 8, 1024, 128, 4096
SIZE = SLOT * SLOTS
HISTORY_LINES = 500


def shared(words):
    return memoryview(mmap.mmap(-1, 8 * words)).cast("Q")


begun, ended = [shared(SLOTS) for _ in range(FILES)], [shared(SLOTS) for _ in range(FILES)]
calls, stopping = shared(WORKERS), shared(1)
# A run cannot be repeated, so a failure has to tell what led to it. Each file has its own history.
histories = [tempfile.TemporaryFile("a+b", buffering=0) for _ in range(FILES)]


def contents(file, slot, count):
    return bytearray(array.array("Q", [(1 + file * SLOTS + slot) << 32 | count]) * (SLOT // 8))


def count_in(word, file, slot):
    return word - ((1 + file * SLOTS + slot) << 32)


def record(file, event):
    histories[file].write(f"{time.monotonic():.4f} pid {os.getpid()}: {event}\n".encode())


def explain(file, slot):
    """The file's last events, and the slot as each mount has stored it: lost, or only cached wrongly?"""
    history = histories[file].fileno()
    lines = os.pread(history, os.fstat(history).st_size, 0).decode().splitlines()[-HISTORY_LINES:]
    for mount in MOUNTS:
        fd = os.open(f"{mount}/{file}", os.O_RDONLY | os.O_DIRECT)
        (word,) = array.array("Q", os.pread(fd, 8, slot * SLOT))
        lines.append(f"O_DIRECT on {mount} reads {count_in(word, file, slot)}")
        os.close(fd)
    return "\n".join(lines)


def check(file, first, slots, read, how):
    least = ended[file].tolist()
    data = read(slots * SLOT, first * SLOT)
    assert len(data) == slots * SLOT, f"{how}: {len(data)} bytes of {slots * SLOT}"
    for i, slot in enumerate(range(first, first + slots)):
        for word in set(array.array("Q", data[i * SLOT : (i + 1) * SLOT])):
            count, most = count_in(word, file, slot), begun[file][slot]
            assert least[slot] <= count <= most, (
                f"{how} {file}:{slot}: {count}, not {least[slot]}..{most}\n{explain(file, slot)}"
            )


class Open:
    """A worker's descriptor, with the ways to read and write by it."""

    def __init__(self, path, aio):
        self.access = random.choice([os.O_RDONLY, os.O_RDWR, os.O_RDWR, os.O_WRONLY])
        self.fd = os.open(path, self.access | random.choice([0, 0, os.O_DIRECT]))
        self.path, self.aio, self.map = path, aio, None
        self.reads, self.writes = [self.pread, self.aio_read], [self.pwrite, self.aio_write]
        if self.access == os.O_WRONLY or random.random() < 0.5:
            return
        try:
            prot = mmap.PROT_READ | (mmap.PROT_WRITE if self.access else 0)
            self.map = mmap.mmap(self.fd, SIZE, prot=prot)
        except OSError as e:
            # Before Linux 6.6 an offline file cannot be mapped shared.
            assert e.errno == errno.ENODEV and ("SCOUTFS_AS_KERNEL" in os.environ or not MAPS_OFFLINE_FILES), e
            return
        self.reads += [self.load] * 2
        self.writes += [self.store] * 2

    def pread(self, length, at):
        return os.pread(self.fd, length, at)

    def load(self, length, at):
        return self.map[at : at + length]

    def aio_read(self, length, at):
        parts = [bytearray(SLOT) for _ in range(length // SLOT)]
        for i, part in enumerate(parts):
            self.aio.submit(self.fd, part, at + i * SLOT)
        self.aio.finish(len(parts))
        return b"".join(parts)

    def pwrite(self, data, at):
        assert os.pwrite(self.fd, data, at) == SLOT

    def store(self, data, at):
        self.map[at : at + SLOT] = data

    def aio_write(self, data, at):
        self.aio.submit(self.fd, data, at, write=True)
        self.aio.finish(1)

    def close(self):
        if self.map:
            self.map.close()
        os.close(self.fd)


def step(nr, file, opened):
    if opened.access == os.O_RDONLY or (opened.access == os.O_RDWR and random.random() < 0.5):
        first, read = random.randrange(SLOTS), random.choice(opened.reads)
        slots = random.randint(1, min(24, SLOTS - first))
        record(file, f"{read.__name__} of {slots} slots from {first} by {opened.path}")
        return check(file, first, slots, read, f"{read.__name__} by {opened.path} of")
    if random.random() < 0.05:
        record(file, f"ftruncate by {opened.path}")
        return os.ftruncate(opened.fd, SIZE + random.randrange(2 * BLOCK))
    slot = random.randrange(nr, SLOTS, WORKERS)
    count = begun[file][slot] = begun[file][slot] + 1
    write = random.choice(opened.writes)
    record(file, f"{write.__name__} of {count} to slot {slot} by {opened.path}")
    write(contents(file, slot, count), slot * SLOT)
    ended[file][slot] = count
    record(file, f"slot {slot} is written")


def worker(nr):
    aio = Aio(32)
    while not stopping[0]:
        file = random.randrange(FILES)
        path = f"{random.choice(MOUNTS)}/{file}"
        if random.random() < 0.2:
            os.utime(path)
        opened = Open(path, aio)
        for _ in range(random.randint(1, 10)):
            step(nr, file, opened)
            calls[nr] += 1
            time.sleep(random.random() * PAUSE)
        opened.close()


def take_offline(fd):
    """Releases some blocks; returns their version and contents, or None if a writer came between."""
    copied, data = version(fd), os.pread(fd, SIZE, 0)
    blocks = list(range(0, SIZE, BLOCK))
    if random.random() < 0.5:
        blocks = blocks[random.randrange(len(blocks)) :][: random.randint(1, 8)]
    try:
        release(fd, copied, blocks[0], len(blocks) * BLOCK)
    except OSError as e:
        assert e.errno == errno.ESTALE, e
        return None
    end = blocks[-1] + BLOCK
    return copied, [(at, data[at : min(at + 8 * BLOCK, end)]) for at in blocks[::8]]


def agent():
    """One thread, which stages only what is listed: a waiter that is not would wait for ever."""
    roots, away, counts = [os.open(m, os.O_RDONLY) for m in MOUNTS], {}, collections.Counter()
    inodes = [os.stat(f"{MOUNTS[0]}/{file}").st_ino for file in range(FILES)]
    places = [f"{mount}/.scoutfs/{by}" for mount in MOUNTS for by in ("ino", "agent")]
    # If a close queues behind a write that waits for the released data, this thread never stages it.
    release_places = [p for p in places if p.endswith("/agent") or "earlierClosesQueue" not in KERNEL_LIMITS]
    by_number = lambda ino, among: open(f"{random.choice(among)}/{ino}", "r+b", 0)
    while stopping[0] < 2:
        for ino in {ino for root in roots for ino, _ in waiters(root)} & away.keys():
            copied, pieces = away.pop(ino)
            random.shuffle(pieces)
            with by_number(ino, places) as f:
                for at, data in pieces:
                    stage(f.fileno(), copied, at, data)
            record(inodes.index(ino), f"staged by {f.name}")
            counts["staged"] += 1
        ino = random.choice(inodes)
        if ino not in away and random.random() < 0.25:
            with by_number(ino, release_places) as f:
                record(inodes.index(ino), f"copying by {f.name}")
                taken = take_offline(f.fileno())
            outcome = "released" if taken else "changed before their release"
            record(inodes.index(ino), outcome)
            counts[outcome] += 1
            if taken:
                away[ino] = taken
        time.sleep(0.02)
    until(lambda: not any(map(waiters, roots)), "the lists of waiters to be empty")
    assert counts["staged"] > 0
    print("files:", ", ".join(f"{n} {what}" for what, n in counts.items()), flush=True)


def read_everything():
    for mount in MOUNTS:
        for file in range(FILES):
            with open(f"{mount}/{file}", "rb") as f:
                check(file, 0, SLOTS, lambda length, _: f.read(length), f"the last read on {mount} of")


def disturb(workers, archive):
    """Kills and stops workers, but never the first two: a kill would hide a wait without end."""
    kills, end, seen = 0, time.monotonic() + SECONDS, {}
    while time.monotonic() < end or sum(calls) < 300:
        time.sleep(random.random() * 0.3)
        for pid in workers + [archive]:
            gone, status = os.waitpid(pid, os.WNOHANG)
            assert not gone, f"a process ended with {os.waitstatus_to_exitcode(status)}"
        for nr in range(WORKERS):
            since = seen.setdefault((nr, calls[nr]), time.monotonic())
            assert time.monotonic() - since < PATIENCE, f"worker {nr} is left waiting"
        nr = random.randrange(2, WORKERS)
        sent = random.choice([signal.SIGKILL, signal.SIGTERM, signal.SIGSTOP])
        os.kill(workers[nr], sent)
        if sent == signal.SIGSTOP:
            time.sleep(0.03)
            os.kill(workers[nr], signal.SIGCONT)
            continue
        assert status_of(workers[nr], "a killed worker to end") == -sent
        workers[nr] = spawn(worker, nr)
        kills += 1
    return kills


for file in range(FILES):
    with open(f"{MOUNTS[file % 2]}/{file}", "wb") as f:
        f.write(b"".join(contents(file, slot, 0) for slot in range(SLOTS)))
archive, workers = spawn(agent), [spawn(worker, nr) for nr in range(WORKERS)]
try:
    kills = disturb(workers, archive)
    stopping[0] = 1
    assert not any(map(status_of, workers))
    assert status_of(spawn(read_everything)) == 0
except AssertionError:
    os.system("tail -n+1 " + " ".join(f"/proc/{pid}/stack" for pid in [archive] + workers))
    raise
finally:
    stopping[0] = 2
assert status_of(archive) == 0
print(f"{sum(calls)} calls, {kills} kills: no wrong byte, nobody left waiting")
