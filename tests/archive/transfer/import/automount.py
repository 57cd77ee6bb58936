"""A mock automounter. It binds DISK onto POINT whenever a program enters POINT, and makes MAP the
root of an indirect map that lists no names. Usage: automount.py DISK POINT MAP"""

import ctypes, fcntl, os, struct, sys

MS_BIND, AUTOFS_IOC_READY = 4096, 0x9360
disk, point, indirect = map(os.fsencode, sys.argv[1:])
mount = ctypes.CDLL(None).mount
# The kernel lets the automounter's own process group pass without a request.
os.setpgrp()
requests, kernel = os.pipe()
for place, kind in (point, b"direct"), (indirect, b"indirect"):
    assert mount(b"auto", place, b"autofs", 0, b"fd=%d,minproto=5,maxproto=5,%s" % (kernel, kind)) == 0
control = os.open(point, os.O_RDONLY)
print("ready", flush=True)
while packet := os.read(requests, 304):
    assert mount(disk, point, None, MS_BIND, None) == 0
    fcntl.ioctl(control, AUTOFS_IOC_READY, struct.unpack_from("I", packet, 8)[0])
