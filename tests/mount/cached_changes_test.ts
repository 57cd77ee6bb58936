/**
 * Ioctls that change data, size and times behind the kernel's back: descriptors and mappings that
 * were used before show the new state at once, and what was stored to a mapping is not lost.
 */

import assert from "node:assert/strict";
import { mountTest, run } from "../helpers/volume.ts";
import { patience } from "../helpers/patience.ts";

/** Prints a line for each thing seen; numbers of interfaces §8. */
const PROGRAM = `
import fcntl, mmap, os, struct
def words(*values): return struct.pack("<%dQ" % len(values), *values)
def version(fd):
    more = bytearray(56)
    fcntl.ioctl(fd, 0x8038e805, more)
    return struct.unpack_from("<Q", more, 16)[0]
def release(fd, v): fcntl.ioctl(fd, 0x4018e803, words(0, 4096, v))
def opened(name):
    fd, reader = os.open(name, os.O_RDWR), os.open(name, os.O_RDONLY)
    os.pread(reader, 4, 0)
    mapping = mmap.mmap(fd, 4096)
    mapping[0:4]
    return fd, reader, mapping
def seen(what, name, reader, mapping):
    print(what, os.pread(reader, 4, 0), mapping[0:4], open(name, "rb").read(4), os.stat(name).st_blocks)

fd, reader, mapping = opened("moved")
target, target_reader, target_mapping = opened("target")
mapping[0:4] = b"new!"
fcntl.ioctl(target, 0x4030e80d, words(fd, 0, 4096, 4096, 0, 0))
seen("moved", "moved", reader, mapping)
print("target", os.fstat(target_reader).st_size, os.pread(target_reader, 4, 4096), mmap.mmap(target, 8192)[4096:4100])

fd, reader, mapping = opened("staged")
before = version(fd)
mapping[0:4] = b"new!"
try: release(fd, before)
except OSError as e: print("release", e.errno)
seen("kept", "staged", reader, mapping)
release(fd, version(fd))
print("released", os.stat("staged").st_blocks, os.fstat(reader).st_blocks)
data = (b"back" * 1024)
import ctypes
buffer = ctypes.create_string_buffer(data, 4096)
fcntl.ioctl(fd, 0x4020e804, struct.pack("<QQQiI", version(fd), ctypes.addressof(buffer), 0, 4096, 0))
seen("staged", "staged", reader, mapping)
release(fd, version(fd))
fcntl.ioctl(fd, 0x4020e818, words(0, 4096, version(fd), 0))
seen("punched", "staged", reader, mapping)

for name, command, argument in [
    ("more", 0x4030e807, words(5, 8192, 0, 7, 0, 8)),
    ("x", 0x4068e813, words(0xa4, 0, 0, 0, 5, 0, 0, 7, 0, 0, 8192, 0, 0)),
]:
    fd = os.open(name, os.O_RDWR)
    print(name, os.fstat(fd).st_size)
    fcntl.ioctl(fd, command, argument)
    print(name, os.fstat(fd).st_size, int(os.stat(name).st_ctime))
`;

mountTest("what ioctls change is seen at once where it was cached", {}, async (v) => {
  await v.mount();
  await v.sh(`
    for f in moved target staged; do yes $f | head -c 4096 > $f; done; : > more; : > x; sync -f .
  `);
  // A mount that waits for itself would never answer.
  const deadline = setTimeout(() => void v.kill(), patience(60_000));
  const r = await run("python3", ["-c", PROGRAM], { cwd: v.mnt });
  clearTimeout(deadline);
  const zeros = "b'\\x00\\x00\\x00\\x00'";
  assert.deepEqual(
    [r.err, r.out.trimEnd().split("\n")],
    ["", [
      `moved ${zeros} ${zeros} ${zeros} 0`,
      "target 8192 b'new!' b'new!'",
      "release 116",
      "kept b'new!' b'new!' b'new!' 8",
      "released 8 8",
      "staged b'back' b'back' b'back' 8",
      `punched ${zeros} ${zeros} ${zeros} 0`,
      "more 0",
      "more 8192 7",
      "x 0",
      "x 8192 7",
    ]],
  );
  await v.umountAndWait();
});
