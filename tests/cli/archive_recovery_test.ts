/** What `recover-config` and `restore --all` give to an administrator on a new host. */

import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";

const WORDS = `. '${new URL("archive.sh", import.meta.url).pathname}'`;

adminTest(
  "the recovered configuration works with the spare key that has read it",
  String.raw`${WORDS}
  age-keygen -o key 2>/dev/null; age-keygen -o spare 2>/dev/null; lost=$(age-keygen -y key); configure nas far
  for name in nas far; do
    printf "target.$name.%s\n" "encrypt = '$PWD/key'" "recipients = '$(age-keygen -y spare)'"
  done >>$TOML
  archive init; cp original $MNT/f; archive release --wait $MNT/f; archive run --once; rm key $TOML
  scoutfs archive recover-config --directory nas --encrypt spare --writers $lost >$TOML
  archive stage $MNT/f; cmp original $MNT/f; archive verify; down`,
);

adminTest(
  "restore --all counts the files of a rule without copies, and fails only for others without one",
  String.raw`${WORDS}
  configure nas; printf '%s\n' '[[rule]]' 'path = "/scratch"' 'copies = []' '[[rule]]' >>$TOML; archive init
  mkdir $MNT/scratch; for name in f scratch/{a,b}; do echo 1 >$MNT/$name; done; archive run --once; down
  scoutfs mkfs -f -A -Q 0,127.0.0.1,${freePort()} $META $DATA; up
  archive restore --all >said 2>&1
  has "$(<said)" 'restored 2 paths.*, 2 left out that no rule copies'; is $(grep -c scratch said) 0
  fails 1 'scratch/a: not restored: it has no copy' archive restore $MNT/scratch/a
  sed -i 's,"/scratch","/scratch/a",' $TOML
  fails 1 'scratch/b: not restored: it has no copy.*1 left out' archive restore --all; down`,
);
