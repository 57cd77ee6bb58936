/** `verify` and `rehearse` do not pass when they have found nothing to read. */

import { adminTest } from "../../helpers/admin.ts";

adminTest(
  "verify and rehearse fail on nothing, and verify says what it has left out",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas vault; echo 'catalog.targets = ["nas"]' >>"$TOML"; archive init
  refused 'nothing was verified' archive verify
  refused 'nothing was rehearsed' archive rehearse vault
  mkdir $MNT/empty; echo data >$MNT/old
  refused 'nothing was verified' archive verify --online
  archive run --once; echo data >$MNT/new
  refused 'nothing was verified' archive verify $MNT/empty
  mv vault aside; ln -s nas vault
  fails 1 'vault.*not the place' archive verify $MNT/old
  rm vault; mv aside vault; rm -r vault/packs
  refused 'target vault: pack .* is missing' archive rehearse
  archive verify 2>notes; has "$(<notes)" 'no copy yet, and were not checked: 1'
  archive rehearse
  down
`,
  { seconds: 400 },
);

adminTest(
  "verify PATH and export report the files that have no copy",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; printf '[[rule]]\npath = "scratch"\ncopies = []\n[[rule]]\ncopies = ["nas"]\n' >>"$TOML"
  archive init; echo data | tee $MNT/{old,scratch}; archive run --once; echo data >$MNT/new
  for name in new scratch; do fails 1 'nothing was verified' archive verify $MNT/$name; done
  fails 0 'no rule copies.*: 1' archive verify $MNT/{old,scratch}
  fails 1 'scratch: not exported: it has no copy' archive export --to all --at now
  fails 1 new archive export --to one new
  down
`,
);

adminTest(
  "an export of everything fails while the mounted volume has more",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; mkdir $MNT/dir; echo data >$MNT/dir/old; archive run --once
  cat $MNT/dir/old; archive release $MNT/dir/old; archive export --to first
  echo data >$MNT/dir/new
  refused 'newer than the restore point, such as dir.*copy -r' archive export --to second
  test ! -e second; archive export --to part dir/old; archive export --to then --at now
  archive copy -r $MNT; archive run --once; archive export --to second; is $(<second/dir/new) data
  mv $MNT/dir/new $MNT/dir/renamed; fails 1 'newer than' archive export --tar all.tar $MNT
  test ! -e all.tar
  cp $TOML known; printf '[[rule]]\nuser = "no-such-user"\n[[rule]]\n' >>$TOML
  refused 'cannot check .*no-such-user.*--at now' archive export --to unknown; mv known $TOML
  kill -9 $(server); eventually '! ls $MNT/dir'
  refused 'cannot check .*--at now' archive export --to dead; test ! -e dead
  archive export --to dead --at now; is $(<dead/dir/old) data; umount -lc $MNT
  archive export --to third; rm -f $SCOUTFS_RUNTIME_DIR/mounts/*.json; up; down
`,
);

adminTest(
  "an export of everything fails for a store to a mapping, and for a change while it runs",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init; echo old >$MNT/x; cp original $MNT; archive run --once
  mkfifo go; python3 -c "if 1:
    import mmap
    with open('$MNT/x', 'r+b') as f: m = mmap.mmap(f.fileno(), 0)
    m[:3] = b'new'; open('stored', 'w'); open('go').read()" &
  mapper=$!; eventually 'test -e stored'
  refused 'open for writing, such as x: stop .*--at now' archive export --to out; test ! -e out
  : >go; wait $mapper; refused 'copy -r' archive export --to out
  archive copy -r $MNT; archive run --once; start_agent; archive export --to out; stop_agent
  is $(<out/x) new

  # The stream is larger than the pipe, so the export waits for its reader.
  late() { archive export --tar - | { head -c 1; chmod 600 $MNT/x; cat; }; return $PIPESTATUS; }
  fails 1 'such as x: .*export again, to a new file' eval 'late >/dev/null'
  archive run --once; fails 1 'x: it lets in more people.*new, empty directory' archive export --to out
  rm out/x; archive export --to out; is $(stat -c %a out/x) 600
  down
`,
);
