"""list_tree.py DIR: a line for each inode below DIR with all that a copy would keep, and a checksum.

What the caller may not see or read is listed as such. Access times are left out: listing changes them.
"""

import hashlib
import os
import stat
import sys


def or_denied(look, *args):
    try:
        return look(*args)
    except PermissionError:
        return "denied"


def contents(path):
    """The checksum, and where the data is."""
    with open(path, "rb", buffering=0) as file:
        checksum, size, edges = hashlib.file_digest(file, "sha256").hexdigest(), file.tell(), [0]
        try:
            while edges[-1] < size:
                edges.append(file.seek(edges[-1], os.SEEK_DATA))
                edges.append(file.seek(edges[-1], os.SEEK_HOLE))
        except OSError as e:
            if e.errno != 6:
                raise
        return checksum, edges[1:]


def attributes(path):
    value = lambda name: os.getxattr(path, name, follow_symlinks=False)
    return [(name, or_denied(value, name)) for name in sorted(os.listxattr(path, follow_symlinks=False))]


first_names = {}


def show(path):
    s = or_denied(os.lstat, path)
    if s == "denied":
        return print(path, s)
    fields = [oct(s.st_mode), s.st_uid, s.st_gid, s.st_size, s.st_rdev, s.st_mtime_ns, s.st_ctime_ns]
    fields += [first_names.setdefault(s.st_ino, path), attributes(path)]
    if stat.S_ISREG(s.st_mode):
        fields += [s.st_nlink, s.st_blocks, or_denied(contents, path)]
    if stat.S_ISLNK(s.st_mode):
        fields += [os.readlink(path)]
    names = or_denied(os.listdir, path) if stat.S_ISDIR(s.st_mode) else []
    print(path, *fields, names == "denied")
    for name in sorted(names) if names != "denied" else []:
        show(path + b"/" + name)


os.chdir(sys.argv[1])
show(b".")
