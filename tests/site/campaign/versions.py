"""What the files below the working directory may hold after a crash in the middle of some work.

The work is replayed outside the volume, and `versions.py note` keeps each file's contents and names in
the directory $VERSIONS, as often as the work calls it. `versions.py check` then demands that each file
is made of zeros and of the versions of one noted file, at the same offsets. That file must have had the
same name, unless none had: programs draw the names of their temporary files. Git checks its own files."""

import hashlib
import os
import sys
from pathlib import Path

BLOCK = 4096


def files():
    return [path for path in Path().rglob("*") if ".git" not in path.parts and path.is_file()]


def digest(data):
    return hashlib.sha1(data).hexdigest()


def note():
    if "VERSIONS" not in os.environ:
        return
    for path in files():
        noted, data = Path(os.environ["VERSIONS"], str(path.stat().st_ino)), path.read_bytes()
        noted.mkdir(exist_ok=True)
        (noted / f"name-{digest(bytes(path))}").touch()
        (noted / f"data-{digest(data)}").write_bytes(data)


def explains(noted, found):
    versions = [path.read_bytes() for path in noted.glob("data-*")]
    for at in range(0, len(found), BLOCK):
        block, written = found[at : at + BLOCK], [version[at : at + BLOCK] for version in versions]
        if block not in written and any(
            byte and all(byte not in one[i : i + 1] for one in written) for i, byte in enumerate(block)
        ):
            return False
    return len(found) <= max(map(len, versions))


def check():
    all_noted = list(Path(os.environ["VERSIONS"]).iterdir())
    for path in files():
        namesakes = [noted for noted in all_noted if (noted / f"name-{digest(bytes(path))}").exists()]
        found = path.read_bytes()
        if not any(explains(noted, found) for noted in namesakes or all_noted):
            sys.exit(f"{path.absolute()} holds bytes that were never written to it")
        print(path)


if __name__ == "__main__":
    {"note": note, "check": check}[sys.argv[1]]()
