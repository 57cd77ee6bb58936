"""change_tree.py DIRECTORY SEED COUNT: makes so many random changes, as the users of a live source do."""

import os, random, shutil, stat, sys

top, count = sys.argv[1], int(sys.argv[3])
random.seed(sys.argv[2])


def scan():
    return sorted(os.path.join(d, n) for d, dirs, files in os.walk(top) for n in dirs + files)


def is_a(test):
    return lambda path: os.path.lexists(path) and test(os.lstat(path).st_mode)


def pick(test=lambda mode: True):
    tries = (random.choice(paths) for _ in range(50 if paths else 0))
    # A path through a new symbolic link could lead out of the tree.
    inside = (p for p in tries if os.path.realpath(os.path.dirname(p)) == os.path.abspath(os.path.dirname(p)))
    return next(filter(is_a(test), inside), None)


def new_path():
    paths.append(os.path.join(pick(stat.S_ISDIR) or top, f"n{random.getrandbits(24):x}"))
    return paths[-1]


def write(path):
    with open(path, "wb") as file:
        file.write(random.randbytes(random.choice([0, 9, 5000])))


def remove(path):
    shutil.rmtree(path) if is_a(stat.S_ISDIR)(path) else os.unlink(path)


def change_type(path):
    was_directory = is_a(stat.S_ISDIR)(path)
    remove(path)
    write(path) if was_directory else os.mkdir(path)


def move(path):
    to = new_path()
    if not to.startswith(path + "/"):
        os.rename(path, to)


def break_link(path):
    shutil.copy2(path, path + ".new")
    os.rename(path + ".new", path)


def any_change():
    file, either = pick(stat.S_ISREG), pick(lambda mode: not stat.S_ISLNK(mode))
    changes = [lambda: write(new_path())] * 3 + [lambda: os.mkdir(new_path()), lambda: os.symlink("nowhere", new_path())]
    if file:
        changes += [lambda: write(file), lambda: os.link(file, new_path()), lambda: break_link(file), lambda: os.utime(file)]
    if either:
        changes += [
            lambda: os.chmod(either, random.choice([0o700, 0o750, 0o1777])),
            lambda: os.chown(either, random.randrange(3), random.randrange(3)),
            lambda: os.setxattr(either, "user.note", random.randbytes(3)),
            lambda: os.listxattr(either) and os.removexattr(either, os.listxattr(either)[0]),
            lambda: random.choice([remove, change_type, move])(either),
        ]
    random.choice(changes)()


paths = scan()
for _ in range(count):
    any_change()
