/** What a real mount does so that no user, quota or odd file stops the archive. */

import { adminTest } from "../../helpers/admin.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
const BEGINNING = String.raw`. '${WORDS}'
  chmod 755 .; chmod 777 $MNT; head -c 5000000 /dev/urandom >large
  user() { setpriv --reuid=1234 --regid=1234 --clear-groups env PATH=/usr/bin:/bin "$@"; }
  configure nas; archive init; cp large $MNT/f; archive release --wait $MNT/f
`;

adminTest(
  "users can neither release nor move the archive, and quotas do not stop it",
  BEGINNING + String.raw`
  release() {
    user python3 -c 'import fcntl, os, struct
fd = os.open("mnt/own", os.O_WRONLY | os.O_CREAT); os.write(fd, b"x")
version = struct.unpack("7Q", fcntl.ioctl(fd, 0x8038e805, bytes(56)))[2]
fcntl.ioctl(fd, 0x4018e803, struct.pack("3Q", 0, 4096, version))'
  }
  # A quota on files and data of root, which is reached when the volume is mounted again.
  for op in I D; do scoutfs quota-add -p $MNT -r "1 15,L,- 0,L,- 0,U,S $op 1 C"; done
  cp original $MNT/new; echo raw >$MNT/raw; setfattr -n scoutfs.totl.a.15.0.0 -v 1 $MNT/new
  down; up
  fails 1 'not permitted' release
  fails 1 'not permitted' user mv mnt/.archive mnt/old
  user mkdir mnt/d mnt/d/.archive; user mv mnt/d/.archive mnt/d/old
  fails 1 'quota' touch $MNT/more
  fails 1 'quota' touch $MNT/d/old/more
  archive stage $MNT/f; cmp large $MNT/f
  has "$(archive release --wait $MNT/new)" 'released 1 file'
  raw() { scoutfs release -V "$(scoutfs stat -s data_version $1)" -c $TOML "$@" 2>&1; }
  is "$(raw $MNT/f)" ''
  fails 1 "^$MNT/raw: it has no copy yet.*--force" raw $MNT/raw
  mkdir -p bound; touch bound/raw; mount --bind $MNT/raw bound/raw
  fails 1 'has no copy' raw bound/raw; umount bound/raw; is "$(cat $MNT/raw)" raw
  is "$(raw $MNT/raw --force)" ''
  fails 2 'critical: no good copy is known of 1 offline file' archive status
  echo 'root_only = false' >>$TOML; archive init; release
  down`,
);

adminTest(
  "a file that is written without a pause is in the backlog; endless attributes stop no copy",
  BEGINNING + String.raw`
  python3 -c 'import os
fd = os.open("mnt/log", os.O_WRONLY | os.O_CREAT)
while True: os.pwrite(fd, b"x", 0)' & writer=$!
  eventually 'test -s $MNT/log'
  fails 1 'backlog +1 file' archive status; kill $writer
  # More attributes than the agent holds of one file.
  touch $MNT/odd
  python3 -c 'import os
for i in range(1130): os.setxattr("mnt/odd", f"user.{i}", b"a" * 60000)'
  fails 1 'its attributes are too large.*copied 2 files' archive run --once
  down`,
  // On a busy machine, blocks that wait to be merged and freed take several times the attributes.
  { metaBytes: 1 << 30 },
);

adminTest(
  "root's recursive commands do not find the archive's directory, but names and handles do",
  BEGINNING + String.raw`
  facts() { find $MNT/.archive -printf '%p %u %m\n' | sort; }
  facts >before; is "$(ls -A $MNT)" f
  chown -R 1234 $MNT; chmod -R a+rwX $MNT; find $MNT -mindepth 1 -delete
  is "$(facts)" "$(<before)"
  # After a new mount, the kernel has to search the root for the directory's name.
  packs=$(stat -c %i $MNT/.archive/packs); down; up
  python3 -c 'import ctypes, os, struct, sys
handle = struct.pack("5I", 12, 0x81, 0, int(sys.argv[1]), 0)
assert ctypes.CDLL(None).open_by_handle_at(os.open("mnt", 0), handle, os.O_DIRECTORY) >= 0' $packs
  # Once it is renamed, it is listed, and so is a directory that merely has its name.
  is "$(ls -A $MNT)" ''; mv $MNT/.archive $MNT/old; mkdir $MNT/.archive; touch $MNT/.archive/state
  is "$(ls -A $MNT | xargs)" '.archive old'
  down`,
);
