"""For real_tree_test.ts: `sample DIR` and `odd DIR` make trees, `list DIR` describes one."""

import hashlib, os, random, stat, struct, subprocess, sys
from concurrent.futures import ThreadPoolExecutor


def write(path, data, offset=0):
    with open(path, "r+b" if offset else "wb") as file:
        file.seek(offset)
        file.write(data)


def sample():
    random.seed(1)
    for i in range(200):
        os.makedirs(f"{i % 7}/{i % 3}", exist_ok=True)
        size = random.randrange(6 << 20 if i % 8 == 0 else 20000)
        write(f"{i % 7}/{i % 3}/{i}", random.randbytes(size))


def odd():
    os.mkdir("shared")
    for name in [b"raw\xff\xfe", b"line\nfeed", b"n" * 255, "program", "shared/no acl"]:
        write(name, b"contents")
    write("empty", b"")
    for name in ["sparse", "retained"]:
        write(name, b"head")
        write(name, b"middle" * 1000, 3 << 20)
        os.truncate(name, (9 << 20) + 1)
        os.link(name, f"shared/{name} too")
    os.symlink(b"../\xff", "symlink")
    os.link("symlink", "symlink too", follow_symlinks=False)
    os.mkfifo("fifo")
    os.mknod("socket", stat.S_IFSOCK | 0o600)
    os.mknod("device", stat.S_IFCHR | 0o600, os.makedev(240, 300))
    for name in ["program", "shared", "symlink", "fifo"]:
        os.lchown(name, 1000, 3_000_000)
        os.setxattr(name, b"trusted.\xff", bytes(range(256)), follow_symlinks=False)
        os.utime(name, ns=(1, 1_234_567_890_123_456_789), follow_symlinks=False)
    os.chmod("program", 0o6750)
    os.chmod("shared", 0o3770)
    os.setxattr("program", "security.capability", struct.pack("<5I", 0x2000000, 1 << 10, 0, 0, 0))
    os.setxattr("retained", "user.large", os.urandom(60000))
    os.setxattr("sparse", "scoutfs.srch.tag", b"")
    subprocess.check_call(["setfacl", "-m", "u:7:rx", "program", "retained", "fifo", "shared"])
    subprocess.check_call(["setfacl", "-dm", "g:8:rwx", "shared", ".."])
    write("shared/inherited", b"contents")


def walk(path, first_names):
    s = os.lstat(path)
    yield path, first_names.setdefault(s.st_ino, path)
    for name in sorted(os.listdir(path)) if stat.S_ISDIR(s.st_mode) else []:
        if (path, name) != (".", ".archive"):
            yield from walk(f"{path}/{name}", first_names)


def describe(path, first):
    """The path and its contents; after a tab, all that `tar` need not keep."""
    s = os.lstat(path)
    contents = os.readlink(path) if stat.S_ISLNK(s.st_mode) else s.st_rdev
    if stat.S_ISREG(s.st_mode):
        with open(path, "rb") as file:
            contents = hashlib.sha256(file.read()).hexdigest()
    names = sorted(os.listxattr(path, follow_symlinks=False))
    xattrs = [(name, os.getxattr(path, name, follow_symlinks=False)) for name in names]
    fields = [oct(s.st_mode), s.st_uid, s.st_gid, s.st_mtime_ns, first, xattrs]
    return f"{[path, contents]!a}\t{fields!a}"


def list_tree():
    with ThreadPoolExecutor(16) as readers:
        print(*readers.map(describe, *zip(*walk(".", {}))), sep="\n")


os.makedirs(sys.argv[2], exist_ok=True)
os.chdir(sys.argv[2])
{"sample": sample, "odd": odd, "list": list_tree}[sys.argv[1]]()
