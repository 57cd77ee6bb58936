"""What was acknowledged survives a power-off.

    records.py write DIR            makes numbered files for ever; says each number after its fsync
    records.py check DIR COUNT      the first COUNT are there, whole
"""

import os
import sys
from itertools import count
from pathlib import Path

directory = Path(sys.argv[2])


def content(nr):
    return b"%s %d\n" % (directory.name.encode(), nr) * (1 + nr * 997 % 3000)


if sys.argv[1] == "write":
    directory.mkdir()
    for nr in count():
        with open(directory / str(nr), "xb", buffering=0) as file:
            file.write(content(nr))
            os.fsync(file.fileno())
        print(directory.name, nr + 1, flush=True)
else:
    for nr in range(int(sys.argv[3])):
        assert (directory / str(nr)).read_bytes() == content(nr), nr
