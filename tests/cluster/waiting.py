"""waiting.py CASE MOUNT MOUNT: waits for offline data, by every kind of call.

Each function without parameters is a case. This process is the agent, its children are the users.
"""

import ctypes, errno, fcntl, glob, mmap, os, signal, struct, sys, threading, time
from signal import SIGCONT, SIGINT, SIGKILL, SIGSTOP, SIGTERM, SIGUSR1
from recall_calls import *

CASE, HERE, THERE = sys.argv[1:]
ROOT, DATA, AT = os.open(HERE, os.O_RDONLY), os.urandom(1 << 20), 65536
R, W, RW = os.O_RDONLY, os.O_WRONLY, os.O_RDWR


class File:
    def __init__(self, name, offline=True, data=DATA):
        self.name, self.data, self.fd = name, data, None
        with open(name, "wb") as f:
            f.write(data)
        os.chmod(name, 0o666)
        self.ino = os.stat(name).st_ino
        if offline:
            self.release()

    def open(self, flags):
        return os.open(self.name, flags)

    def release(self):
        with open(self.name, "r+b") as f:
            release(f.fileno(), version(f.fileno()), 0, len(self.data))

    def stage(self, mount=HERE, by="ino"):
        with open(f"{mount}/.scoutfs/{by}/{self.ino}", "r+b") as f:
            stage(f.fileno(), version(f.fileno()), 0, self.data)

    def awaited(self):
        return [block for ino, block in waiters(ROOT) if ino == self.ino]

    def waiter(self, call):
        pid = spawn(call, self)
        until(self.awaited, f"{self.name} to be listed")
        asleep(pid)
        return pid


def asleep(pid):
    """Until a process has got as far as it can."""
    looks = []

    def look():
        time.sleep(0.02)
        lines = open(f"/proc/{pid}/status").readlines()
        looks.append([l for l in lines if l.startswith(("State", "voluntary"))])
        return looks[-4:] == [looks[-1]] * 4 and "running" not in looks[-1][0]

    until(look, "a process to sleep")


def same(actual, expected):
    assert actual == expected, f"{actual!r:.80} is not {expected!r:.80}"


def done(work, *args):
    same(status_of(spawn(work, *args)), 0)


def killed(pid, by, what):
    os.kill(pid, by)
    same(status_of(pid, f"{what} to die of {by!r}"), -by)


def refused(code, call, *args):
    try:
        call(*args)
    except OSError as e:
        return same(e.errno, code)
    raise AssertionError(f"{call} succeeded")


# ---- the calls that wait; through the C library, since Python repeats after EINTR ----


def read(f):
    got = ctypes.create_string_buffer(9)
    checked(libc.pread(f.open(R) if f.fd is None else f.fd, got, 9, AT))
    same(got.raw, DATA[AT : AT + 9])


def sendfile(f):
    out = os.memfd_create("out")
    checked(libc.sendfile(out, f.open(R), None, 9))
    same(os.pread(out, 9, 0), DATA[:9])


def load(f):
    sharing = mmap.MAP_SHARED if MAPS_OFFLINE_FILES else mmap.MAP_PRIVATE
    same(mmap.mmap(f.open(R), 0, sharing, mmap.PROT_READ)[AT], DATA[AT])


def store(f):
    mmap.mmap(f.open(RW), 0)[AT] = 1


def aio(f, write=False, count=1):
    queue, fd, parts = Aio(count), f.open(RW | os.O_DIRECT), [bytearray(9) for _ in range(count)]
    for i, part in enumerate(parts):
        queue.submit(fd, part, i * 4096, write)
    queue.finish(count)
    assert write or all(part == f.data[i * 4096 : i * 4096 + 9] for i, part in enumerate(parts))


def ioctl_into_mapping(f):
    memory = mmap.mmap(f.open(R), 0, access=mmap.ACCESS_COPY)
    assert ioctl(ROOT, 0x4010E80C, "2Q", address(memory) + AT, 100) > 0  # ALLOC_DETAIL


def in_thread(work, *args):
    results = []
    thread = threading.Thread(target=lambda: results.append(work(*args)))
    thread.start()
    thread.join()
    same(results, [None])


def writer(flags):
    return lambda f: same(libc.write(checked(libc.open(f.name.encode(), flags)), b"x", 1), 1)


append = writer(W | os.O_APPEND)
CALLS = {
    "read": read,
    "cached read": read,
    "read in a thread": lambda f: in_thread(read, f),
    "sendfile": sendfile,
    "load": load,
    "store": store,
    "write": writer(W),
    "update": writer(RW),
    "append": append,
    "truncate": lambda f: checked(libc.truncate(f.name.encode(), AT)),
    "ftruncate": lambda f: checked(libc.ftruncate(f.open(W | os.O_CREAT), AT)),
    "fallocate": lambda f: checked(libc.fallocate(f.open(W | os.O_CREAT), 0, len(DATA), AT)),
    "punch": lambda f: checked(libc.fallocate(f.open(W | os.O_CREAT), 3, 0, AT)),
    "aio read": aio,
    "aio write": lambda f: aio(f, write=True),
    "ioctl": ioctl_into_mapping,
}
if not MAPS_OFFLINE_FILES:
    del CALLS["store"]


def waiters_of_each_kind(but=()):
    for name in [name for name in CALLS if name not in but]:
        f = File(name, offline=False)
        f.fd = f.open(R) if name == "cached read" else None
        f.release()
        yield f, f.waiter(CALLS[name])


def send(waiting, *signals):
    for sent in signals:
        for _, pid in waiting:
            os.kill(pid, sent)
        time.sleep(0.4)


# ---- cases ----


# The first case: no names are kept once the other node has taken locks.
def a_name_from_just_before_the_release_leads_past_a_writer():
    def race(f, opens_first):
        fd = f.open(W | os.O_APPEND) if opens_first else None
        f.release()
        pid = spawn(lambda: os.write(fd, b"x") if opens_first else append(f))
        until(f.awaited, "the writer to be listed")
        os.chmod(f.name, 0o644)
        killed(pid, SIGKILL, "the writer")

    for i in range(10):
        done(race, File(f"f{i}", offline=False), i % 2)


def every_call_survives_stop_continue_and_handlers():
    signal.signal(SIGUSR1, lambda *_: None)
    signal.siginterrupt(SIGUSR1, False)
    waiting = list(waiters_of_each_kind())
    send(waiting, SIGSTOP, SIGCONT, SIGUSR1)
    for i, (f, pid) in enumerate(waiting):
        assert f.awaited(), f.name
        f.stage([HERE, THERE][i % 2])
        same(status_of(pid, f.name), 0)


def every_call_can_be_killed_also_after_other_signals():
    for before, fatal in [((), SIGKILL), ((SIGSTOP, SIGCONT), SIGTERM)]:
        waiting = list(waiters_of_each_kind())
        send(waiting, *before, fatal)
        for f, pid in waiting:
            same((f.name, status_of(pid, f.name)), (f.name, -fatal))
            until(lambda: not f.awaited(), f"{f.name} to leave the list")


def later_waiters_of_a_file_can_be_killed_before_the_first():
    for f, first in waiters_of_each_kind(but=["store"]):
        for pid in reversed([f.waiter(CALLS[f.name]) for _ in range(2)]):
            killed(pid, SIGKILL, f"a later {f.name}")
        f.stage()
        same(status_of(first, f.name), 0)


def a_handler_for_ctrl_c_runs():
    signal.signal(SIGINT, lambda *_: None)
    for name in ["read", "truncate"]:
        pid = File(name).waiter(lambda f: refused(errno.EINTR, CALLS[name], f))
        os.kill(pid, SIGINT)
        same(status_of(pid), 0)


def asynchronous_io_belongs_to_its_process():
    def submit_in_thread(f):
        queue, got = Aio(1), bytearray(9)
        in_thread(queue.submit, f.open(R | os.O_DIRECT), got, 0)
        queue.finish(1)
        same(got, DATA[:9])

    f, buffer = File("f"), bytearray(9)
    done(lambda: Aio(1).submit(f.open(R | os.O_DIRECT), buffer, 0))
    pid = f.waiter(submit_in_thread)
    time.sleep(0.5)
    f.stage()
    same(status_of(pid), 0)


def thousands_of_waiting_requests_hold_up_no_other_file():
    f, other = File("f", data=DATA * 12), File("other", offline=False)
    pids = [spawn(aio, f, False, 3000) for _ in range(2)]
    until(lambda: len(f.awaited()) == 3000, "all reads to be listed")
    for call in [read, aio, store]:
        done(call, other)
    killed(pids[0], SIGKILL, "a reader")
    f.stage()
    same(status_of(pids[1]), 0)


def asynchronous_io_beyond_a_gibibyte_is_refused():
    def flood(f):
        queue, fd, buffer = Aio(1100), f.open(R | os.O_DIRECT), mmap.mmap(-1, len(DATA))
        for _ in range(1100):
            queue.submit(fd, buffer, 0)
        refused(errno.EAGAIN, queue.finish, 1)
        pid = spawn(read, f)
        until(lambda: AT // 4096 in f.awaited(), "a blocking read to be admitted")
        killed(pid, SIGKILL, "the reader")

    done(flood, File("f"))


def a_program_that_waits_to_start_cannot_be_written():
    with open("/bin/true", "rb") as true:
        f = File("program", data=true.read().ljust(len(DATA), b"\0"))
    os.chmod(f.name, 0o755)
    pid = f.waiter(lambda f: os.execv(f.name, ["true"]))
    refused(errno.ETXTBSY, os.truncate, f.name, 0)
    refused(errno.ETXTBSY, f.open, W)
    f.stage(THERE)
    same(status_of(pid), 0)


def appenders_that_start_together_append_once_each():
    f = File("f")
    pids = [spawn(append, f) for _ in range(8)]
    for pid in pids:
        asleep(pid)
    f.stage()
    same({status_of(pid) for pid in pids}, {0})
    same(open("f", "rb").read(), DATA + b"x" * 8)


def ioctls_that_wait_for_their_memory_hold_up_no_others():
    def behind_a_locked_page(f):
        os.setuid(4321)
        ioctl_into_mapping(f)

    locked, files = File("locked"), [File(f"f{i}", data=DATA[: 2 * AT]) for i in range(40)]
    first = locked.waiter(CALLS["load"])
    stuck = [locked.waiter(behind_a_locked_page) for _ in range(6)]
    pids = [spawn(ioctl_into_mapping, f) for f in files]
    until(lambda: all(f.awaited() for f in files), "all ioctls to be listed")
    for pid in (stuck.pop(), stuck.pop(0)):
        killed(pid, SIGKILL, "an ioctl")
    for f in files + [locked]:
        f.stage()
    same({status_of(pid) for pid in [first] + stuck + pids}, {0})


def ioctls_go_on_beside_munmap():
    def maps(f):
        libc.mmap.restype, fd = ctypes.c_void_p, f.open(RW)
        for _ in range(500):
            at = ctypes.c_void_p(libc.mmap(None, AT, 3, mmap.MAP_SHARED, fd, ctypes.c_long(0)))
            libc.memset(at, 1, 1)
            libc.munmap(at, AT)

    def program():
        threads = [threading.Thread(target=maps, args=[File(n, False)]) for n in "ab"]
        for thread in threads:
            thread.start()
        while any(thread.is_alive() for thread in threads):
            ioctl(ROOT, 0x4068E812, "13Q", 4, *[0] * 12)  # GET_ATTR_X

    done(program)


def a_waiter_stays_listed_beside_a_busy_neighbour():
    f, busy = File("f"), File("busy", offline=False)
    pid, fd = f.waiter(append), os.open(f"{THERE}/{CASE}/busy", W)
    for _ in range(2000):
        os.write(fd, b"x")
        same(f.awaited(), [0])
    f.stage(THERE)
    same(status_of(pid), 0)


def handle_of(fd, name=b""):
    handle = ctypes.create_string_buffer(struct.pack("I", 128), 136)
    checked(libc.name_to_handle_at(fd, name, handle, ctypes.byref(ctypes.c_int()), 0x1000))
    return handle.raw


def handles_and_watches_are_the_files_own_during_a_wait():
    f, events = File("f"), libc.inotify_init1(os.O_NONBLOCK)
    handle, watch = handle_of(-100, b"f"), libc.inotify_add_watch(events, b"f", 2)
    pid = f.waiter(append)

    def look():
        os.chmod("f", 0o644)
        same(handle_of(-100, b"f"), handle)
        same(libc.inotify_add_watch(events, b"f", 2), watch)
        for flags in (os.O_PATH, R, R | os.O_NONBLOCK, W, RW, RW | os.O_NONBLOCK):
            same(handle_of(f.open(flags)), handle)

    done(look)
    same(handle_of(os.open(f"/proc/self/fd/{f.open(os.O_PATH)}", RW)), handle)
    agents = handle_of(f.open(RW))
    refused(errno.ESTALE, checked, libc.open_by_handle_at(os.open(THERE, R), agents, R))
    killed(pid, SIGKILL, "the writer")


def locks_of_a_waiting_writer_keep_everybody_out():
    def contend(f, lock):
        for flags in (W, W | os.O_NONBLOCK, W | os.O_APPEND, RW, RW | os.O_NONBLOCK):
            refused(errno.EAGAIN, lock, f.open(flags), fcntl.LOCK_EX | fcntl.LOCK_NB)

    for lock in (fcntl.flock, fcntl.lockf):
        f = File(lock.__name__)
        pid = f.waiter(lambda f: (lock(f.open(W), fcntl.LOCK_EX), append(f)))
        done(contend, f, lock)
        contend(f, lock)
        killed(pid, SIGKILL, "the writer")


def the_first_lock_during_a_wait_keeps_everybody_out():
    def hold(f, lock, flags):
        lock(f.open(flags), fcntl.LOCK_EX)
        for other in (W, RW):
            done(lambda: refused(errno.EAGAIN, lock, f.open(other), fcntl.LOCK_EX | fcntl.LOCK_NB))

    f = File("f")
    pid = f.waiter(append)
    for lock in (fcntl.flock, fcntl.lockf):
        for flags in (W, RW, RW | os.O_NONBLOCK):
            done(hold, f, lock, flags)
    killed(pid, SIGKILL, "the writer")


def a_new_process_touches_and_stages_beside_a_waiting_writer():
    def stager(f):
        same(os.system("touch f"), 0)
        fd = f.open(W)
        stage(fd, version(fd), 0, DATA)

    f = File("f")
    pid = f.waiter(append)
    done(stager, f)
    same(status_of(pid), 0)


def an_agents_descriptor_is_blocked_by_no_kind_of_waiter():
    def agent(f, early):
        path, half = f"{HERE}/.scoutfs/agent/{f.ino}", len(DATA) // 2
        for target in (early, os.open(path, RW), path):
            os.setxattr(target, "user.a", b"1")
            os.chmod(target, 0o644)
            os.utime(target)
        stage(early, version(early), half, DATA[half:])
        os.fsync(early)
        same(os.pread(early, 9, half), DATA[half : half + 9])
        if "tmpfile" in KERNEL_LIMITS:
            spool = os.open(f"{f.name}.spool", RW | os.O_CREAT)
        else:
            spool = os.open(".", RW | os.O_TMPFILE)
        os.write(spool, DATA[:half])
        ioctl(early, 0x4030E80D, "6Q", spool, 0, half, 0, version(early), 1)  # MOVE_BLOCKS

    for name, call in CALLS.items():
        f = File(name, offline=False)
        f.fd = f.open(R) if name == "cached read" else None
        fcntl.flock(f.open(R), fcntl.LOCK_EX)
        early = os.open(f"{HERE}/.scoutfs/agent/{f.ino}", RW)
        release(early, version(early), 0, len(DATA))
        pid = f.waiter(call)
        done(agent, f, early)
        same(status_of(pid, name), 0)


def an_agent_stages_a_starting_program_and_a_removed_file():
    with open("/bin/true", "rb") as true:
        program, removed = File("program", data=true.read().ljust(len(DATA), b"\0")), File("f")
    os.chmod("program", 0o755)
    pids = [program.waiter(lambda f: os.execv(f.name, ["true"])), removed.waiter(read)]
    os.unlink("f")
    for f, pid in zip((program, removed), pids):
        f.stage(by="agent")
        same(status_of(pid, f.name), 0)
    refused(errno.ENOENT, os.stat, f"{HERE}/.scoutfs/agent/{removed.ino}")
    path = f"{HERE}/.scoutfs/agent/{program.ino}"
    done(lambda: (os.setuid(4321), refused(errno.EACCES, os.stat, path)))
    fd = os.open(path, R)
    until(lambda: os.readlink(f"/proc/self/fd/{fd}").endswith("(deleted)"), "the name to go")


def changes_beside_a_waiting_writer_return_and_show():
    def changes(f, own):
        os.chown("f", 7, 8)
        same(os.fstat(own).st_uid, 7)
        os.link("f", "g")
        same(os.fstat(own).st_nlink, 2)
        os.rename(File("new", offline=False).name, "g")
        same(os.fstat(own).st_nlink, 1)
        os.setxattr("f", "user.a", b"1")
        os.removexattr("f", "user.a")
        version(own)  # From here on an agent.
        os.setxattr(f.open(R), "user.b", b"2")
        os.fsync(f.open(RW))
        os.truncate("f", 0)

    f = File("f")
    own, pid = f.open(R), f.waiter(append)
    done(changes, f, own)
    same((status_of(pid), os.read(own, 9)), (0, b"x"))


def a_descriptor_from_a_wait_agrees_with_later_mappings():
    f = File("f")
    pid = f.waiter(append)
    fd = f.open(RW)
    f.stage()
    same(status_of(pid), 0)
    memory = mmap.mmap(f.open(RW), 0)
    memory[0:2] = b"ab"
    same(os.pread(fd, 2, 0), b"ab")
    memory[0:1] = b"c"
    os.pwrite(fd, b"d", 1)
    same(memory[0:2], b"cd")
    memory[AT] = 1
    os.ftruncate(fd, 2)
    memory.close()
    same(open(f"{THERE}/{CASE}/f", "rb").read(), b"cd")


def a_store_anywhere_in_the_file_stops_a_partial_release():
    fd = File("f", offline=False).open(RW)
    memory = mmap.mmap(fd, 0)
    memory[0] ^= 1
    refused(errno.ESTALE, release, fd, version(fd), AT, AT)


def a_file_opened_by_number_is_deleted_however_it_loses_its_name():
    for remove in (os.unlink, lambda name: os.rename(File("new", False).name, name)):
        f = File("f", offline=False)
        by_number = f"{HERE}/.scoutfs/ino/{f.ino}"
        fd = os.open(by_number, R)
        remove("f")
        until(lambda: os.readlink(f"/proc/self/fd/{fd}").endswith("(deleted)"), "the name to go")
        same(os.read(fd, 9), DATA[:9])


def the_hidden_tree_cannot_be_replaced():
    hidden, f = f"{HERE}/.scoutfs", File("f", offline=False)
    os.mkdir("d")
    refused(errno.EPERM, os.rename, "d", hidden)
    refused(errno.EPERM, os.rename, "d", f"{hidden}/ino")
    refused(errno.EPERM, os.rename, "f", f"{hidden}/ino/5")
    refused(errno.EPERM, os.link, glob.glob(f"{hidden}/counters/*")[0], "g")
    for one, other in [(b"d", hidden.encode()), (hidden.encode(), b"d")]:
        same(libc.renameat2(-100, one, -100, other, 2), -1)  # RENAME_EXCHANGE
    refused(errno.ENOENT, os.rename, hidden, "e")
    refused(errno.ENOENT, os.rmdir, hidden)
    refused(errno.EEXIST, os.mkdir, hidden)
    refused(errno.EEXIST, os.symlink, "d", hidden)
    same(os.stat(f"{hidden}/ino/{f.ino}").st_ino, f.ino)


def a_fork_takes_no_bytes_from_a_waiting_read():
    """The buffers share their first and last pages with bytes that the program changes meanwhile."""
    opens = {
        "by name": lambda f: f.open(R),
        "as an agent": lambda f: os.open(f"{HERE}/.scoutfs/agent/{f.ino}", R | os.O_DIRECT),
    }
    for name, open_file in opens.items():
        f, memory = File(name, offline=False), mmap.mmap(-1, 1 << 16, mmap.MAP_PRIVATE)
        release(os.open(f"{HERE}/.scoutfs/agent/{f.ino}", RW), version(f.open(R)), AT, AT)
        fd, buffer = open_file(f), memoryview(memory)[100:9100]

        def read_twice():
            # The mount protects a thread's first read in any case.
            os.preadv(fd, [buffer], 0)
            os.preadv(fd, [buffer], AT)

        reader = threading.Thread(target=read_twice)
        reader.start()
        until(f.awaited, f"{name} to be listed")
        done(lambda: None)
        memory[0] = memory[9100] = 1
        with open(f"{HERE}/.scoutfs/agent/{f.ino}", "r+b") as agent:
            stage(agent.fileno(), version(agent.fileno()), AT, DATA[AT : 2 * AT])
        reader.join()
        same(bytes(buffer), DATA[AT : AT + 9000])


def bytes_beyond_2_to_the_53_are_an_error():
    fd, edge = os.open("huge", RW | os.O_CREAT), 1 << 53
    ioctl(fd, 0x4030E807, "6Q", 1, 1 << 60, 0, 0, 0, 0)  # SETATTR_MORE
    os.close(fd)
    small = File("small", offline=False).open(RW)
    for flags in (R, R | os.O_DIRECT):
        fd = os.open("huge", flags)
        same(os.pread(fd, 9, edge - 9), bytes(9))
        for at in (edge, edge + 1, edge + AT, 1 << 59):
            refused(errno.EOVERFLOW, os.pread, fd, 9, at)
            refused(errno.EOVERFLOW, os.lseek, fd, at, os.SEEK_HOLE)
            refused(errno.EFBIG, os.pwrite, small, b"x", at)
            same(os.pread(small, 9, at), b"")


os.mkdir(f"{HERE}/{CASE}")
os.chdir(f"{HERE}/{CASE}")
globals()[CASE]()
