/** What `find` has listed is copied, released, staged and restored, on a real mount. */

import { adminTest } from "../../../helpers/admin.ts";

adminTest(
  "commands take the lists of find, and restore --deleted brings back what is missing",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init
  d=$MNT/d odd=$'\xff\n'; mkdir -p $d/sub
  for name in early late last "$odd" sub/{one,two} ../outside; do echo "$name" >"$d/$name"; done
  ln -s ../outside $d/link; cp -a $d before
  has "$(archive find $d -0 | archive release --wait --files-from -)" '^released 6 files'
  is_online $MNT/outside
  printf '%s\r\n' $d/early '' $d/sub >list
  has "$(archive stage --files-from list)" '^staged 1 file'
  has "$(archive restore --files-from /dev/null 2>&1)" 'nothing is restored'
  refused 'files-from: none: No such file' archive copy --files-from none
  is "$(archive find $d/sub $MNT/outside --name '[to]*[eo]' | sort | xargs)" "$d/sub/one $d/sub/two $MNT/outside"
  fails 64 "Try .scoutfs archive find --help" archive find --nmae x

  archive run --once
  printf '# two files\r\n%s\r\n' $d/late $d/sub/two | iconv -t utf-16 | archive export --to out --files-from -
  is "$(cd out; find . -type f | sort | xargs)" './d/late ./d/sub/two'
  fails 64 'would not be compressed' archive export --tar out.tgz; test ! -e out.tgz
  rm $d/{early,sub/one}; archive run --once
  rm -r $d/{late,sub,"$odd"}; mv $d $MNT/renamed; d=$MNT/renamed
  archive run --once; rm $d/last
  has "$(archive restore --deleted $d)" '^restored 7 paths'
  archive stage -r $d; diff -r --no-dereference before $d
  down
`,
);
