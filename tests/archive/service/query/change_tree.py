"""change_tree.py DIR SEED SECONDS: changes a tree at random, in every way that questions can see."""

import os
import random
import shutil
import subprocess
import sys
import time

top, seed, seconds = os.fsencode(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])
random.seed(seed)
ODD = [b"new\nline", b"\x1b[31m", b"<b>", b"caf\xe9", b"two words", b"x.gz"]


def some_path():
    """At the end of a random way down. Symbolic links are never followed."""
    path = top
    while is_dir(path) and (names := os.listdir(path)) and (path == top or random.random() < 0.85):
        path += b"/" + random.choice(names)
    return path


def is_dir(path):
    return os.path.isdir(path) and not os.path.islink(path)


def is_file(path):
    return os.path.isfile(path) and not os.path.islink(path)


def new_path():
    near = some_path()
    name = random.choice(ODD) + b"%d" % random.randrange(100)
    return (near if is_dir(near) else os.path.dirname(near)) + b"/" + name


def write(path, mode):
    with open(path, mode) as file:
        file.write(random.randbytes(random.choice([0, 10, 3000, 50000])))


def remove(path):
    if not is_dir(path):
        os.remove(path)
    elif sum(len(files) for _, _, files in os.walk(path)) < 50:
        shutil.rmtree(path)


def set_acl(path):
    entry = random.choice(["u:1234:rx", "u:1234:-", "g:77:rx", "g:77:x", "m::-"])
    subprocess.run(["setfacl", "-m", entry, path], check=True)


CHANGES = [
    lambda path: write(new_path(), "xb"),
    lambda path: write(new_path(), "xb"),
    lambda path: os.mkdir(new_path()),
    lambda path: os.symlink(b"nowhere", new_path()),
    lambda path: os.rename(path, new_path()),
    remove,
    lambda path: is_file(path) and write(path, "ab"),
    lambda path: is_file(path) and os.link(path, new_path()),
    lambda path: is_file(path) and os.utime(path, (random.randrange(2**30),) * 2),
    lambda path: os.lchown(path, random.choice([0, 1234, 55]), random.choice([0, 1234, 77])),
    lambda path: is_dir(path) and os.chmod(path, random.choice([0o755] * 4 + [0o750, 0o711, 0o705])),
    lambda path: is_dir(path) and random.random() < 0.3 and set_acl(path),
]

count, end = 0, time.monotonic() + seconds
while time.monotonic() < end or count < 150:
    count += 1
    try:
        if (path := some_path()) != top:
            random.choice(CHANGES)(path)
    except (FileExistsError, IsADirectoryError, NotADirectoryError):
        pass
    except OSError as e:
        # A directory was to move below itself, or onto one that is not empty.
        if e.errno not in (22, 39):
            raise
    time.sleep(min(0.1, seconds / 1000))
