"""sizes.py A B: every use that Linux makes of its own size of a file, without asking the mount.

A and B are one directory on two hosts. Each use is tried in B after A has made the file longer, and
shorter, with each way in which a program can order the two. The comments name where Linux does it.
"""

import ctypes
import errno
import fcntl
import itertools
import mmap
import os
import resource
import struct
import sys
import termios
from contextlib import contextmanager
from pathlib import Path

from file_calls import PAGE, cached_size, fallocate, load, mapped, queues, sent, spliced

OLD = b"o" * (3 * PAGE + 100)
QUEUES = queues()
USES = {}


def use(flags=os.O_RDWR, **variants):
    """A use gets a descriptor and the true contents. It returns the new ones, if it changes them."""
    def add(function):
        for name, variant in (variants or {"": None}).items():
            args = (variant,) if variants else ()
            USES[f"{function.__name__} {name} {flags:#o}"] = (
                flags, lambda fd, data, args=args: function(fd, data, *args))
        return function
    return add


def last_page(data):
    return (len(data) - 1) // PAGE * PAGE


@use()
@use(os.O_WRONLY)
def rwf_append(fd, data):  # generic_write_checks
    os.pwritev(fd, [b"more"], 0, os.RWF_APPEND)
    return data + b"more"


@use(**QUEUES)
def asynchronous_append(fd, data, queue):  # generic_write_checks
    queue.write(fd, b"more", 0, os.RWF_APPEND)
    return data + b"more"


@use(os.O_WRONLY | os.O_APPEND)
def offset_after_append(fd, data):  # generic_write_checks
    os.write(fd, b"more")
    assert os.lseek(fd, 0, os.SEEK_CUR) == len(data) + 4
    return data + b"more"


@use()
def seek_to_end(fd, data):  # fuse_file_llseek, which asks, but may ignore the reply
    assert os.lseek(fd, 0, os.SEEK_END) == len(data)


@use()
def bytes_left(fd, data):  # FIONREAD in do_vfs_ioctl
    assert struct.unpack("i", fcntl.ioctl(fd, termios.FIONREAD, bytes(4)))[0] == len(data)


@use()
def statx_without_sync(fd, data):  # fuse_update_get_attr
    assert cached_size(fd) == len(data)


@use()
def lock_from_end(fd, data):  # flock64_to_posix_lock
    def lock(fd, command, whence, start, length):
        wanted = struct.pack("hhqqi4x", fcntl.F_WRLCK, whence, start, length, 0)
        return struct.unpack("hhqqi4x", fcntl.fcntl(fd, command, wanted))

    lock(fd, fcntl.F_OFD_SETLK, os.SEEK_END, 0, 1)
    with opened(f"/proc/self/fd/{fd}", os.O_RDWR) as other:
        assert lock(other, fcntl.F_OFD_GETLK, os.SEEK_SET, 1, 0)[2] == len(data)


@use(**QUEUES)
@use(os.O_RDONLY | os.O_DIRECT, **QUEUES)
def asynchronous_read(fd, data, queue):  # fuse_direct_IO
    assert queue.read(fd, 2 * PAGE, last_page(data)) == data[last_page(data):]


@use(os.O_RDWR | os.O_DIRECT)
def failed_asynchronous_write(fd, data):  # fuse_direct_IO then truncates the file to its size
    with fails(errno.EFAULT):
        QUEUES["AIO"].submit(True, fd, PAGE, PAGE, 9 * PAGE, 0)


@use(splice=spliced, sendfile=sent)
@use(os.O_RDONLY, splice=spliced, sendfile=sent)
def into_pipe(fd, data, read):  # filemap_splice_read
    assert read(fd, 2 * PAGE, last_page(data)) == data[last_page(data):]


@use(os.O_RDONLY)
def copy_file_range(fd, data):  # generic_copy_file_checks
    with opened(b / "copy", os.O_RDWR | os.O_CREAT) as copy:
        length = os.copy_file_range(fd, copy, 2 * PAGE, last_page(data), 0)
        assert os.pread(copy, length, 0) == data[last_page(data):]


@use()
def limit_of_file_size(fd, data):  # inode_newsize_ok, for truncate and fallocate
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1, before[1]))
    try:
        with fails(errno.EFBIG):
            fallocate(fd, 0, len(data), 1)
        fallocate(fd, 0, 0, len(data))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


@use()
def punch_from_end(fd, data):  # FS_IOC_UNRESVSP in ioctl_preallocate
    fcntl.ioctl(fd, 0x40305829, struct.pack("hhqq24x", 0, os.SEEK_END, -9, 9))
    return data[:-9] + bytes(9)


@use()
@use(os.O_RDONLY)
def load_from_mapping(fd, data):  # filemap_fault
    with mapped(fd, 9 * PAGE) as start:
        assert load(start + len(data) - 1, 1) == data[-1:]
        assert load(start + last_page(data) + PAGE, 1) is None


@use()
def load_behind_end(fd, data):  # filemap_fault
    with mapped(fd, 9 * PAGE) as start:
        assert load(start + last_page(data) + PAGE, 1) is None


@use()
def store_to_mapping(fd, data):  # fuse_send_writepage cuts the page off at its size
    with mapped(fd, 9 * PAGE, mmap.PROT_READ | mmap.PROT_WRITE) as start:
        assert load(start + len(data) - 1, 1) is not None
        ctypes.memmove(start + len(data) - 1, b"!", 1)
    return data[:-1] + b"!"


@contextmanager
def fails(code):
    try:
        yield
    except OSError as e:
        assert e.errno == code, e
    else:
        raise AssertionError(f"no {errno.errorcode[code]}")


@contextmanager
def opened(path, flags):
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)


def grow(fd):
    os.pwrite(fd, b"n" * (2 * PAGE + 7), len(OLD))
    return OLD + b"n" * (2 * PAGE + 7)


def shrink(fd):
    """It ends with a write, for O_SYNC."""
    os.ftruncate(fd, PAGE)
    os.pwrite(fd, b"n" * 50, PAGE)
    return OLD[:PAGE] + b"n" * 50


@contextmanager
def by_lock(lock, here, there):
    """Holds for the first byte only, where the lock can have a range."""
    lock(here, fcntl.LOCK_EX)
    yield
    lock(here, fcntl.LOCK_UN)
    lock(there, fcntl.LOCK_EX)
    lock(there, fcntl.LOCK_UN)


@contextmanager
def by_lock_of_another_file(_here, _there):
    flags = os.O_RDWR | os.O_CREAT
    with opened(a / "lock", flags) as here, opened(b / "lock", flags) as there:
        with by_lock(lambda fd, how: fcntl.lockf(fd, how, 1), here, there):
            yield


@contextmanager
def by_fsync(here, _there):
    yield
    os.fsync(here)


@contextmanager
def by_synchronous_write(here, _there):
    with opened(f"/proc/self/fd/{here}", os.O_RDWR | os.O_DSYNC) as again:
        os.dup2(again, here)
    yield


@contextmanager
def by_close_and_open(here, there):
    yield
    os.close(os.dup(here))
    with opened(b / "f", fcntl.fcntl(there, fcntl.F_GETFL)) as again:
        os.dup2(again, there)


ORDERS = {
    "flock": lambda here, there: by_lock(fcntl.flock, here, there),
    "fcntl lock of another file": by_lock_of_another_file,
    "fsync": by_fsync,
    "O_DSYNC": by_synchronous_write,
    "close and open": by_close_and_open,
}


def attempt(flags, act, change, order):
    with opened(a / "f", os.O_RDWR | os.O_CREAT | os.O_TRUNC) as here:
        os.write(here, OLD)
        with opened(b / "f", flags) as there:
            with order(here, there):
                data = change(here)
            data = act(there, data) or data
        assert os.pread(here, 99 * PAGE, 0) == data, "the contents differ"


if __name__ == "__main__":
    a, b = Path(sys.argv[1]), Path(sys.argv[2])
    failures = []
    for name, change, order in itertools.product(USES, (grow, shrink), ORDERS):
        try:
            attempt(*USES[name], change, ORDERS[order])
        except (AssertionError, OSError) as e:
            failures.append(f"{name}, after {change.__name__} and {order}: {e!r}")
    sys.exit("\n".join(failures) or None)
