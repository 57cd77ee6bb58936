/** `archive compare` and a user's `status` on a real mount: the receipt for an original. */

import { adminTest } from "../../../helpers/admin.ts";

adminTest(
  "compare passes only what is equal and has all its copies, and stages nothing",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure one two; install_for_users
  printf '[[rule]]\npath = "scratch/**"\ncopies = []\n[[rule]]\ncopies = ["one", "two"]\n' >>$TOML
  archive init
  mkdir -p old/sub $MNT/scratch; cp original old/sub/big; echo odd >old/$'\xff\n'; touch old/empty
  ln -s sub/big old/link; mkfifo old/fifo
  truncate -s 9M old/sparse; spoil old/sparse 5000000; cp --sparse=never old/sparse old/dense
  chown -Rh 1234 old; cp -a --sparse=always old $MNT/new; cp original $MNT/scratch/f
  head -c 8192 /dev/zero >$MNT/new/zeros; truncate -s 1M $MNT/new/zeros; head -c 1M /dev/zero >zeros
  fails 1 'sub/big: short of copies.* 7 unsafe' archive compare old $MNT/new
  archive release -r --wait $MNT/new; archive run --once
  refused 'copies are not known: no archive agent' user compare old $MNT/new
  refused 'no rule copies it' archive compare original $MNT/scratch/f
  refused 'the original itself' archive compare $MNT/new $MNT/new
  refused 'no file or directory of a ScoutFS volume' archive compare $MNT/new old
  archive restore --to $MNT/back $MNT/new; archive run --once
  has "$(archive compare old $MNT/back/new)" '^7 files .* equal, with all copies$'
  archive compare zeros $MNT/new/zeros
  refused 'where its holes are: stage it first' archive compare zeros $MNT/back/new/zeros
  start_agent --stage-only
  has "$(user compare old $MNT/new)" '^7 files .* equal, with all copies$'
  scoutfs archive serve -c $TOML --listen 127.0.0.1:0 2>serve.log & server=$!
  eventually 'grep -qs serving serve.log'; export BEARER_TOKEN=$(archive token 1234)
  remote() { user compare --server $(grep -o 'http:.*' serve.log) "$@"; }
  has "$(remote old /new)" '^7 files .* equal, with all copies$'
  mkdir share layer; mount -t overlay -o lowerdir=$MNT/new:layer share share
  refused 'the original itself' remote share/empty /new/empty; umount share
  refused 'cannot tell whether /proc .proc. .* add --other-storage' remote /proc/version /new/empty
  remote --other-storage /proc/version /new/empty 2>&1 | grep -q 'other contents'
  kill $server; wait $server

  cp -a old changed; spoil changed/sub/big 2999990; spoil changed/sparse 100; echo >changed/empty
  ln -sfn elsewhere changed/link; mkdir changed/more; chown 0 changed/dense; chmod 600 changed/dense
  user --json compare changed $MNT/new 2>/dev/null >json && false
  for one in sub/big:different sparse:different empty:different link:different more:missing dense:failed fifo:equal; do
    grep -q "/new/$(sed 's/:/".*"result":"/' <<<$one)" json
  done
  for name in sub/big sparse dense; do is "$(online_blocks $MNT/new/$name)" 0; done

  mv one/packs lost-one; mkdir one/packs; mv two/packs lost-two; mkdir two/packs
  archive verify $MNT/new >/dev/null 2>&1 && false
  refused 'big: lost' user compare original $MNT/new/sub/big
  has "$(user status $MNT/new/sub/big)" 'offline, 2.86 MiB, lost.*one \(bad\), two \(bad\)'
  stop_agent; down
`,
);
