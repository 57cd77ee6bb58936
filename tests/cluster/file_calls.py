"""Linux's calls on file data that Python lacks, or makes only after an fstat of its own."""

import ctypes as c
import mmap
import os
import struct
from contextlib import contextmanager

PAGE = mmap.PAGESIZE
KEEP_SIZE, PUNCH_HOLE = 1, 3
# io_setup, io_submit, io_getevents
AIO = {"x86_64": (206, 209, 208), "aarch64": (0, 2, 4)}[os.uname().machine]
URING_SETUP, URING_ENTER = 425, 426

libc = c.CDLL(None, use_errno=True)
libc.mmap.restype = libc.syscall.restype = c.c_long
memory = mmap.mmap(-1, 1 << 20)
BUFFER = c.addressof(c.c_char.from_buffer(memory))
pipe_out, pipe_in = os.pipe()


def call(function, *args):
    result = function(*(c.c_long(a) if isinstance(a, int) else a for a in args))
    return checked(-c.get_errno() if result == -1 else result)


def checked(result):
    if result < 0:
        raise OSError(-result, os.strerror(-result))
    return result


def fallocate(fd, mode, at, length):
    call(libc.fallocate, fd, mode, at, length)


def cached_size(fd):
    """statx with AT_EMPTY_PATH and AT_STATX_DONT_SYNC."""
    found = c.create_string_buffer(256)
    call(libc.statx, fd, b"", 0x5000, 0x200, found)
    return struct.unpack_from("=Q", found, 40)[0]


@contextmanager
def mapped(fd, length, prot=mmap.PROT_READ):
    """The address of a shared mapping, which may reach behind the end of the file."""
    start = call(libc.mmap, 0, length, prot, mmap.MAP_SHARED, fd, 0)
    try:
        yield start
    finally:
        call(libc.munmap, start, length)


def load(address, length):
    """Up to a page of a mapping; None where a load would give SIGBUS."""
    if libc.write(pipe_in, c.c_long(address), c.c_long(length)) < 0:
        return None
    return os.read(pipe_out, length)


class Queue:
    """Asynchronous reads and writes, one at a time."""

    def read(self, fd, length, at):
        return memory[:self.submit(False, fd, BUFFER, length, at, 0)]

    def write(self, fd, data, at, flags=0):
        memory[:len(data)] = data
        return self.submit(True, fd, BUFFER, len(data), at, flags)


class Aio(Queue):
    def __init__(self):
        self.context = c.c_long()
        call(libc.syscall, AIO[0], 1, c.byref(self.context))

    def submit(self, writes, fd, address, length, at, flags):
        block = c.create_string_buffer(
            struct.pack("=12xIHhIQQq16x", flags, writes, 0, fd, address, length, at))
        event = c.create_string_buffer(32)
        call(libc.syscall, AIO[1], self.context, 1, c.byref(c.c_void_p(c.addressof(block))))
        call(libc.syscall, AIO[2], self.context, 1, 1, event, None)
        return checked(struct.unpack_from("=q", event, 16)[0])


class Uring(Queue):
    def __init__(self):
        params = c.create_string_buffer(120)
        self.fd = call(libc.syscall, URING_SETUP, 1, params)
        self.tail, self.head, self.completions = (
            struct.unpack_from("=I", params, at)[0] for at in (44, 80, 100))
        self.rings = mmap.mmap(self.fd, PAGE)
        self.entry = mmap.mmap(self.fd, 64, offset=0x10000000)
        self.count = 0

    def submit(self, writes, fd, address, length, at, flags):
        self.entry[:] = struct.pack("=B3xiQQII32x", 22 + writes, fd, at, address, length, flags)
        completion = self.completions + self.count % 2 * 16
        self.count += 1
        struct.pack_into("=I", self.rings, self.tail, self.count)
        call(libc.syscall, URING_ENTER, self.fd, 1, 1, 1, None, 0)
        result = struct.unpack_from("=i", self.rings, completion + 8)[0]
        struct.pack_into("=I", self.rings, self.head, self.count)
        return checked(result)


def queues():
    """By name. Containers and hardened hosts forbid io_uring."""
    found = {"AIO": Aio()}
    try:
        found["io_uring"] = Uring()
    except OSError as e:
        print(f"io_uring is left out: {e}")
    return found


def spliced(fd, length, at):
    """Up to 32 KiB: the pipe must hold them."""
    moved = os.splice(fd, pipe_in, length, offset_src=at)
    return os.read(pipe_out, moved) if moved else b""


def sent(fd, length, at):
    moved = os.sendfile(pipe_in, fd, at, length)
    return os.read(pipe_out, moved) if moved else b""


def splice_into(fd, data, at):
    os.write(pipe_in, data)
    return os.splice(pipe_out, fd, len(data), offset_dst=at)
