"""Tries every way to see or change a file in each situation of docs/filesystem/access-table.md.

access.py DIRECTORY scoutfs|ext4 SITUATION... prints {situation: {way: outcome}}. Each attempt has a
directory of its own with the file "f", and a process of its own. One that is refused must leave the
file as it was.
"""

import ctypes, errno, fcntl, json, mmap, os, struct, subprocess, sys, tempfile, traceback

USER, OTHER, OVER_QUOTA = 4321, 5000, 4400
BLOCK = 4096
libc = ctypes.CDLL(None, use_errno=True)
buffer = ctypes.create_string_buffer(b"y" * 65536)
BUFFER = ctypes.addressof(buffer)
tag = ctypes.create_string_buffer(b"scoutfs.srch.a")
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 7, -1, 2, 7, 77, 4, 7, -1, 16, 7, -1, 32, 7, -1)
CAPABILITY = struct.pack("<5I", 0x02000000, 1 << 13, 0, 0, 0)


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "")


def reading(name="f"):
    return os.open(name, os.O_RDONLY)


def writing(name="f", more=0):
    return os.open(name, os.O_WRONLY | more)


def either(first, second):
    """Whatever descriptor can be had, so that the ioctl itself has to refuse."""
    try:
        return first()
    except OSError:
        return second()


def ioctl(command, *words, fd=None):
    argument = bytearray(struct.pack(f"{len(words)}Q", *words).ljust(command >> 16 & 0x3FFF, b"\0"))
    fcntl.ioctl(either(reading, writing) if fd is None else fd, command, argument)
    return argument


def change(command, *words):
    ioctl(command, *words, fd=either(writing, reading))


def version():
    return struct.unpack("7Q", ioctl(0x8038E805))[2]


def release():
    change(0x4018E803, 0, BLOCK, version())


def set_attr_x(mask, bits=0, project=0):
    ioctl(0x4068E813, mask, *[0] * 10, bits, project)


def quota_rule(command):
    ioctl(command, 99, 0, os.stat("f").st_ino, 1 << 40)


def store():
    with mmap.mmap(os.open("f", os.O_RDWR), BLOCK) as pages:
        pages[0] = 1
        pages.flush()


def listed(name):
    if name not in os.listxattr("f"):
        raise LookupError


def setting(name, value=b"2"):
    return lambda: os.setxattr("f", name, value)


CALLS = {
    "read": lambda: os.read(reading(), 1),
    "map to read": lambda: mmap.mmap(reading(), BLOCK, mmap.MAP_PRIVATE, mmap.PROT_READ)[0],
    "write": lambda: os.write(writing(), b"y"),
    "append": lambda: os.write(writing(more=os.O_APPEND), b"y"),
    "write, O_RDWR": lambda: os.write(os.open("f", os.O_RDWR), b"y"),
    "write, O_DIRECT": lambda: os.write(writing(more=os.O_DIRECT), mmap.mmap(-1, BLOCK)),
    "sendfile": lambda: os.sendfile(writing(), reading("own"), 0, 9),
    "copy_file_range": lambda: os.copy_file_range(reading("own"), writing(), 9),
    "store to a mapping": store,
    "truncate": lambda: os.truncate("f", 1),
    "open, O_TRUNC": lambda: writing(more=os.O_TRUNC),
    "fallocate": lambda: os.posix_fallocate(writing(), 0, 2 * BLOCK),
    "fallocate, KEEP_SIZE": lambda: checked(
        libc.fallocate(writing(), 1, ctypes.c_long(0), ctypes.c_long(2 * BLOCK))),
    "punch a hole": lambda: checked(
        libc.fallocate(writing(), 3, ctypes.c_long(0), ctypes.c_long(BLOCK))),
    "chmod": lambda: os.chmod("f", 0o777),
    "chown": lambda: os.chown("f", 77, -1),
    "set times": lambda: os.utime("f", (1, 1)),
    "touch": lambda: os.utime("f"),
    "create beside it": lambda: writing("new", os.O_CREAT),
    "mkdir beside it": lambda: os.mkdir("new"),
    "unlink": lambda: os.unlink("f"),
    "rename": lambda: os.rename("f", "new"),
    "rename over it": lambda: os.rename("own", "f"),
    "set an ACL": setting("system.posix_acl_access", ACL),
    "get user.": lambda: os.getxattr("f", "user.a"),
    "set user.": setting("user.a"),
    "remove user.": lambda: os.removexattr("f", "user.a"),
    "list trusted.": lambda: listed("trusted.a"),
    "get trusted.": lambda: os.getxattr("f", "trusted.a"),
    "set trusted.": setting("trusted.a"),
    "set security.": setting("security.a"),
    "set system.": setting("system.a"),
}
OURS = {
    "set scoutfs.a": setting("scoutfs.a"),
    "list scoutfs.hide.": lambda: listed("scoutfs.hide.a"),
    "get scoutfs.hide.": lambda: os.getxattr("f", "scoutfs.hide.a"),
    "set scoutfs.hide.": setting("scoutfs.hide.a"),
    "remove scoutfs.hide.": lambda: os.removexattr("f", "scoutfs.hide.a"),
    "set scoutfs.srch.": setting("scoutfs.srch.a"),
    "set scoutfs.totl.": setting("scoutfs.totl.a.1.2.3"),
    "set scoutfs.indx.": setting("scoutfs.indx.a.1.2", b""),
    "open by inode number": lambda: reading(f"{top}/.scoutfs/ino/{os.stat('f').st_ino}"),
    "RELEASE": release,
    "STAGE": lambda: change(0x4020E804, version(), BUFFER, 0, BLOCK),
    "STAGE into a hole": lambda: change(0x4020E804, version(), BUFFER, 0, BLOCK),
    "PUNCH_OFFLINE": lambda: change(0x4020E818, 0, BLOCK, version()),
    "MOVE_BLOCKS from it": lambda: ioctl(
        0x4030E80D, os.open("f", os.O_PATH), 0, BLOCK, BLOCK, fd=reading("own")),
    "MOVE_BLOCKS into it": lambda: change(0x4030E80D, reading("own"), 0, BLOCK, BLOCK),
    "MOVE_BLOCKS, staging": lambda: change(0x4030E80D, reading("own"), 0, BLOCK, 0, version(), 1),
    "SET_ATTR_X": lambda: set_attr_x(1 << 9, project=7),
    "SET_ATTR_X, ending retention": lambda: set_attr_x(1 << 8),
    "SETATTR_MORE": lambda: change(0x4030E807, 5, BLOCK),
    "LISTXATTR_HIDDEN": lambda: ioctl(0xC018E808, 0, BUFFER, 999),
    "STAT_MORE": version,
    "GET_ATTR_X": lambda: ioctl(0x4068E812, 1),
    "get-fiemap": lambda: ioctl(0x4020E880, 0, BLOCK, BUFFER, 1),
    "STATFS_MORE": lambda: ioctl(0x8030E80A),
    "ALLOC_DETAIL": lambda: ioctl(0x4010E80C, BUFFER, 999),
    "WALK_INODES": lambda: ioctl(0x4048E801, 0, 0, 0, 9, 9, 0, BUFFER, 1),
    "DATA_WAITING": lambda: ioctl(0x4028E806, 0, 0, 0, BUFFER, 1),
    "DATA_WAIT_ERR": lambda: ioctl(0x4030E80B),
    "INO_PATH": lambda: ioctl(0x4028E802, os.stat("f").st_ino, 0, 0, BUFFER, BLOCK),
    "GET_REFERRING_ENTRIES": lambda: ioctl(0x4028E811, os.stat("f").st_ino, 0, 0, BUFFER, BLOCK),
    "GET_ALLOCATED_INOS": lambda: ioctl(0x4018E810, 0, BUFFER, BLOCK),
    "SEARCH_XATTRS": lambda: ioctl(0x4038E809, 0, 9, ctypes.addressof(tag), BUFFER, 0, 1, len(tag.value)),
    "READ_XATTR_TOTALS": lambda: ioctl(0x4028E80F, 0, 0, 0, BUFFER, BLOCK),
    "READ_XATTR_INDEX": lambda: ioctl(0x8048E817),
    "GET_QUOTA_RULES": lambda: ioctl(0x8020E814, 0, 0, BUFFER, 1),
    "ADD_QUOTA_RULE": lambda: quota_rule(0x4030E815),
    "DEL_QUOTA_RULE": lambda: quota_rule(0x4030E816),
    "INJECT_TOTL_DELTA": lambda: ioctl(0x4028E819, 7, 7, 7),
    "RESIZE_DEVICES": lambda: ioctl(0x4010E80E),
    "DESCRIBE_INODES": lambda: ioctl(0x4020E881, fd=reading(top)),
    "READ_FILES": lambda: ioctl(0x4020E882, fd=reading(top)),
    "CHANGE_INODES": lambda: ioctl(0x4020E883, fd=reading(top)),
    "LOOKUP_NAMES": lambda: ioctl(0x4020E884, fd=reading(top)),
    "LIST_DIRECTORY": lambda: ioctl(0xFE80E889, 1, fd=reading(top)),
    "READ_WRITER_MAPS": lambda: ioctl(0x4020E887, fd=reading(top)),
    "AWAIT_NEWS": lambda: ioctl(0xc010e888, fd=reading(top)),
    "MAKE_INODES": lambda: ioctl(0x4020E885, fd=reading(top)),
    "FINISH_DIRECTORIES": lambda: ioctl(0x4020E886, fd=reading(top)),
}
# Who asks, who owns the file and its directory, and the file's mode.
SITUATIONS = {
    "owner": (USER, USER, 0o644),
    "reader": (USER, OTHER, 0o644),
    "reader in a user namespace": (USER, OTHER, 0o644),
    "writer": (USER, OTHER, 0o622),
    "set-id": (USER, OTHER, 0o6777),
    "set-id, root": (0, OTHER, 0o6777),
    "retained": (USER, USER, 0o644),
    "retained, root": (0, USER, 0o644),
    "over quota": (OVER_QUOTA, OVER_QUOTA, 0o644),
    "root only": (USER, USER, 0o644),
    "read-only": (0, USER, 0o644),
}


def prepare(situation, way):
    caller, owner, mode = SITUATIONS[situation]
    os.chdir(tempfile.mkdtemp(dir=top))
    for name in "f", "own":
        with open(name, "w") as file:
            file.write("" if way in ("SETATTR_MORE", "STAGE into a hole") else name[0] * BLOCK)
    if way == "STAGE into a hole":
        os.truncate("f", BLOCK)
    for name, uid, bits in ("f", owner, mode), ("own", caller, 0o644), (".", owner, 0o755):
        os.chown(name, uid, uid)
        os.chmod(name, bits)
    for name in ["user.a", "trusted.a"] + ["scoutfs.hide.a"] * ours:
        os.setxattr("f", name, b"1")
    if "set-id" in situation:
        os.setxattr("f", "security.capability", CAPABILITY)
    if way in ("PUNCH_OFFLINE", "MOVE_BLOCKS, staging"):
        release()
    if way == "DEL_QUOTA_RULE":
        quota_rule(0x4030E815)
    if "retained" in situation:
        set_attr_x(1 << 8, bits=1)
    return os.getcwd()


def snapshot():
    s = os.stat("f")
    counts = struct.unpack("7Q", ioctl(0x8038E805))[2:5] if ours else (0, 0, 0)
    contents = None if counts[2] else os.read(reading(), 2 * BLOCK)
    attributes = {name: os.getxattr("f", name) for name in os.listxattr("f")}
    return s.st_ino, s.st_mode, s.st_uid, s.st_size, s.st_mtime_ns, counts, contents, attributes


def attempt(situation, way):
    caller = SITUATIONS[situation][0]
    os.setgroups([])
    os.setgid(caller)
    os.setuid(caller)
    if "namespace" in situation:
        checked(libc.unshare(0x10000000))
    try:
        ways[way]()
    except OSError as e:
        return errno.errorcode[e.errno]
    except LookupError:
        return "hidden"
    return "ok"


def in_child(function, *args):
    """Its result; its descriptors and credentials end with it."""
    source, sink = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.write(sink, function(*args).encode())
            os._exit(0)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
    os.close(sink)
    assert os.waitpid(pid, 0)[1] == 0, args
    with open(source) as result:
        return result.read()


def losses(fd):
    """Asks for the mode alone, and by descriptor: that is the cached mode, which fexecve uses."""
    found = ctypes.create_string_buffer(256)
    checked(libc.statx(fd, b"", 0x1000, 2, found))
    bits = struct.unpack_from("H", found, 28)[0] & 0o6000
    kept = "security.capability" in os.listxattr(f"/proc/self/fd/{fd}")
    return {0: " -s", 0o6000: ""}[bits] + ("" if kept else " -c")


def outcome(situation, way, place):
    os.chdir(place)
    before, fd = snapshot(), os.open("f", os.O_PATH)
    result = in_child(attempt, situation, way)
    if result != "ok":
        return result if snapshot() == before else f"{result}, but changed"
    return result + (losses(fd) if "set-id" in situation else "")


def column(situation):
    places = {way: in_child(prepare, situation, way) for way in ways}
    if situation == "read-only":
        subprocess.run(["mount", "-i", "-o", "remount,ro", top], check=True)
    return {way: in_child(outcome, situation, way, place) for way, place in places.items()}


top, ours = sys.argv[1], sys.argv[2] == "scoutfs"
ways = {**CALLS, **OURS} if ours else CALLS
print(json.dumps({situation: column(situation) for situation in sys.argv[3:]}))
