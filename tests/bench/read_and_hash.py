"""Reads all the files that it is given at once, and computes the SHA-256 of each with OpenSSL."""

import hashlib
import sys
from concurrent.futures import ThreadPoolExecutor


def sha256_of(path):
    digest, buffer = hashlib.sha256(), memoryview(bytearray(1 << 20))
    with open(path, "rb", buffering=0) as file:
        while count := file.readinto(buffer):
            digest.update(buffer[:count])
    return digest.hexdigest()


with ThreadPoolExecutor(len(sys.argv)) as pool:
    print(*pool.map(sha256_of, sys.argv[1:]), sep="\n")
