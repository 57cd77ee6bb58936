"""Prints a line for each path below the working directory, with all that a restore must bring back.
Git checks its own files."""

import hashlib
import os
import stat

first_names = {}


def describe(path):
    info = os.lstat(path)
    words = [path, stat.filemode(info.st_mode), f"{info.st_uid}:{info.st_gid}"]
    if stat.S_ISLNK(info.st_mode):
        words.append(os.readlink(path))
    if stat.S_ISREG(info.st_mode):
        with open(path, "rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        inode = first_names.setdefault(info.st_ino, path)
        words += [info.st_size, info.st_mtime_ns, f"inode={inode}", f"sha256={digest}"]
    print(*words)
    if stat.S_ISDIR(info.st_mode):
        for name in sorted(os.listdir(path)):
            if name != ".git":
                describe(f"{path}/{name}")


describe(".")
