"""Runs a case of coherence.py with its directory A on another host.

    apart.py serve                  on the host of A
    apart.py ADDRESS CASE DIR       on the host of B; both have DIR

A is a stand-in for an object of the other host. A call that is given such a stand-in is made there,
and what it opens stays there. Each thread has a connection of its own, so calls overlap as written.
The host of A runs whatever it is sent: this is for the guests' network, which has no way out.
"""

import builtins
import io
import mmap
import operator
import os
import pickle
import socket
import socketserver
import sys
import threading
import types
from pathlib import Path

PORT = 7000


class Calls(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    kept = []

    def handle(self):
        while self.rfile.peek(1):
            reader = pickle.Unpickler(self.rfile)
            reader.persistent_load = self.kept.__getitem__
            function, args, options = reader.load()
            try:
                reply = None, self.keep(function(*args, **options), function is os.open)
            except Exception as error:
                reply = error, None
            self.wfile.write(pickle.dumps(reply))

    def keep(self, value, is_descriptor=False):
        if isinstance(value, types.GeneratorType):
            return [self.keep(each) for each in value]
        if not is_descriptor and not isinstance(value, (Path, io.IOBase, mmap.mmap)):
            return value
        with keeping:
            self.kept.append(value)
            return There(len(self.kept) - 1)


def method(target, name, *args, **options):
    return getattr(target, name)(*args, **options)


def end_case():
    """Closes what the case left open, as the end of its process does on the other side."""
    while Calls.kept:
        value = Calls.kept.pop()
        if isinstance(value, (io.IOBase, mmap.mmap)):
            value.close()
        elif isinstance(value, int):
            os.close(value)


def close(fd):
    Calls.kept[Calls.kept.index(fd)] = None
    os.close(fd)


class There:
    def __init__(self, nr):
        self.nr = nr

    def __reduce__(self):
        return There, (self.nr,)

    def __getattr__(self, name):
        return lambda *args, **options: call(method, self, name, *args, **options)

    def __truediv__(self, name):
        return call(operator.truediv, self, name)

    def __getitem__(self, at):
        return call(operator.getitem, self, at)

    def __setitem__(self, at, value):
        call(operator.setitem, self, at, value)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


def call(function, *args, **options):
    if not hasattr(thread, "line"):
        connection = socket.create_connection((sys.argv[1].encode(), PORT))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        thread.line = connection.makefile("rwb")
    writer = pickle.Pickler(thread.line)
    writer.persistent_id = lambda value: value.nr if isinstance(value, There) else None
    writer.dump((function, args, options))
    thread.line.flush()
    error, result = pickle.load(thread.line)
    if error is not None:
        raise error
    return result


class Anywhere:
    """A module whose functions are called where their first argument is."""

    def __init__(self, module):
        self.module = module

    def __getattr__(self, name):
        value = getattr(self.module, name)
        if not callable(value):
            return value

        def anywhere(*args, **options):
            if not args or not isinstance(args[0], There):
                return value(*args, **options)
            return call(close if value is os.close else value, *args, **options)

        return anywhere


keeping, thread = threading.Lock(), threading.local()
if sys.argv[1] == "serve":
    socketserver.ThreadingTCPServer(("", PORT), Calls).serve_forever()
else:
    import coherence

    coherence.a, coherence.b = call(Path, sys.argv[3]), Path(sys.argv[3])
    coherence.os, coherence.mmap = Anywhere(os), Anywhere(mmap)
    coherence.ROUNDS = 20  # Each takes a commit, which emulation makes a hundred times slower.
    coherence.open = Anywhere(builtins).open
    try:
        getattr(coherence, sys.argv[2])()
    finally:
        call(end_case)
