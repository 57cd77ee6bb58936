"""late_callers.py A B: a program on A has a CPU limit, so it takes each of the mount's answers late.

Meanwhile a program on B changes the file. A and B are one directory on two hosts.
"""

import fcntl
import mmap
import os
import subprocess
import sys
import time
from pathlib import Path

from file_calls import PAGE, cached_size

ROUNDS = 2
GROUP = Path("/sys/fs/cgroup/late")
here, there = map(Path, sys.argv[1:])


def move(pid, group):
    (group / "cgroup.procs").write_text(str(pid))


def size_of(path):
    return path.stat().st_size if path.exists() else None


def race(late_call, name, has_happened):
    """Runs `late_call` under the limit, and appends on the other host once its effect shows there."""
    appended, tell = os.pipe()
    pid = os.fork()
    if pid == 0:
        move(0, GROUP)
        fd = late_call(here / name)
        size = int(os.read(appended, 20))
        fcntl.flock(fd, fcntl.LOCK_EX)
        os._exit(0 if cached_size(fd) == size == os.fstat(fd).st_size else 1)
    while not has_happened(there / name):
        time.sleep(0.002)
    with open(there / name, "ab", buffering=0) as f:
        fcntl.flock(f, fcntl.LOCK_EX)
        f.write(b"x" * 9000)
        os.fsync(f.fileno())
        os.write(tell, b"%d" % f.tell())
    move(pid, GROUP.parent)
    assert os.waitpid(pid, 0)[1] == 0, f"the size of {name} is outdated under a lock"


def store_beyond_the_late_size(call, name, has_happened):
    """The late thread must not discard what another program on its host stores into the new part."""
    (there / name).write_bytes(b"x" * 100)
    pid = os.fork()
    if pid == 0:
        move(0, GROUP)
        after_open(call)(here / name)
        os._exit(0)
    while not has_happened(there / name):
        time.sleep(0.002)
    os.truncate(there / name, 2 * PAGE)
    with open(here / name, "r+b") as f, mmap.mmap(f.fileno(), PAGE, offset=PAGE) as mapping:
        mapping[:] = b"s" * PAGE
        os.waitpid(pid, 0)
        mapping.flush()
    assert (there / name).read_bytes()[PAGE:] == b"s" * PAGE, f"the stores to {name} are lost"


def after_open(call):
    def late_call(path):
        fd = os.open(path, os.O_RDWR)
        call(fd, path)
        return fd

    return late_call


# Each call, and how the other host sees that it has happened. The file has 100 bytes before.
CHANGES = {
    "ftruncate": (lambda fd, _: os.ftruncate(fd, 10), lambda path: size_of(path) == 10),
    "O_TRUNC": (lambda _, path: os.open(path, os.O_WRONLY | os.O_TRUNC), lambda path: size_of(path) == 0),
    "fchmod": (lambda fd, _: os.fchmod(fd, 0o600), lambda path: path.stat().st_mode & 0o777 == 0o600),
    "link": (lambda _, path: os.link(path, f"{path}.link"), lambda path: path.stat().st_nlink == 2),
}

subprocess.run(["mount", "-t", "cgroup2", "none", GROUP.parent], check=True)
(GROUP.parent / "cgroup.subtree_control").write_text("+cpu")
GROUP.mkdir()
(GROUP / "cpu.max").write_text("10000 250000")
busy = subprocess.Popen(
    ["sh", "-c", "while :; do :; done"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    move(busy.pid, GROUP)
    for i in range(ROUNDS):
        race(lambda path: os.open(path, os.O_RDWR | os.O_CREAT), f"new{i}", Path.exists)
        for name, (call, has_happened) in CHANGES.items():
            with open(there / f"{name}{i}", "wb", buffering=0) as f:
                f.write(b"x" * 100)
                race(after_open(call), f"{name}{i}", has_happened)
            if name != "O_TRUNC":
                store_beyond_the_late_size(call, f"mapped-{name}{i}", has_happened)
finally:
    busy.kill()
