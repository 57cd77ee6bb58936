/** Sources as sites have them, on a real mount. */

import { adminTest } from "../../../helpers/admin.ts";

adminTest(
  "import takes inode numbers of 64 bits, links to its places, and a stream",
  String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  configure nas; archive init
  mkdir old lower upper work $MNT/real; mount -t tmpfs none lower
  # Rounded, these neighbours would be one inode with eight names.
  mkdir lower/d; for i in 1 2 3 4; do echo "file $i" >lower/d/f$i; ln lower/d/f$i lower/d/g$i; done
  mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work,xino=on none old
  has $(stat -c %i old/d/f1) '^[0-9]{17}'
  ln -s old/d $'link \xff'; ln -s $MNT/real to
  archive import $'link \xff' to/in; archive stage -r $MNT/real
  diff -r old/d $MNT/real/in; is $(stat -c %h $MNT/real/in/f1) 2
  tar -cz -C old/d . | archive import - $MNT/stream
  diff -r old/d $MNT/stream; is $(stat -c %h $MNT/stream/g4) 2
  fails 64 'does not tell' archive import --delete - $MNT/stream </dev/null
  umount old lower
  down
`,
);
