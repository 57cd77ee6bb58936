/** Sources as sites have them, on a real mount. */

import { adminTest } from "../../../helpers/admin.ts";
import { whyNoAutofs, whyNoLoops } from "../../../helpers/needs.ts";

const here = (path: string) => new URL(path, import.meta.url).pathname;
const BEGIN = `. '${here("../../../cli/archive.sh")}'; configure nas; archive init`;

adminTest(
  "import takes inode numbers of 64 bits, links to its places, and a stream",
  String.raw`
  ${BEGIN}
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
  umount old
  # A view of the volume is no source for the very directory that it shows.
  mkdir view; mount -t tmpfs none view; mkdir view/empty; mount -t overlay -o lowerdir=$MNT/real:view/empty,xino=on none old
  fails 1 'of this very volume' archive import old/in $MNT/real/in
  umount old lower view
  down
`,
);

adminTest(
  "a memory card is recognized when its inode numbers change, and not taken for its twin",
  String.raw`
  ${BEGIN}
  insert() { local loop=$(losetup -f --show $1); mount.exfat-fuse $loop card; losetup -d $loop; }
  mkdir card
  for twin in B A; do
    truncate -s 8M $twin.img; mkfs.exfat $twin.img; insert $twin.img; mkdir card/dcim card/other
    for f in 1 2 3; do echo "picture $f of $twin" >card/dcim/$f; done
    tar cf card/other/x.tar -C card dcim; tar czf card/other/x.tgz -C card dcim
    touch -d @1000000000 card/*/*; umount card
  done
  insert A.img
  sources='dcim other/x.tar other/x.tgz'
  for one in $sources; do archive import card/$one $MNT/$(basename $one); done
  numbers=$(stat -c %i card/dcim card/*/*); umount card

  insert B.img
  has "$(archive copy $MNT/dcim/1 2>&1 || true)" 'has changed since the import'
  has "$(archive import -n card/dcim $MNT/dcim 2>&1 || true)" 'counts as another source'
  umount card

  insert A.img; touch card/{a,b,c,d,e,f,g,h,i}
  [ "$(stat -c %i card/dcim card/*/*)" != "$numbers" ]
  for one in $sources; do has "$(archive import card/$one $MNT/$(basename $one) 2>&1)" '^imported 0 paths'; done
  umount card; insert A.img
  archive run --once
  is $(archive status | grep -c 'the source can go') 3
  umount card; archive stage -r $MNT
  is "$(cat $MNT/dcim/2 $MNT/x.tar/dcim/3)" $'picture 2 of A\npicture 3 of A'
  down
`,
  { unless: whyNoLoops() },
);

adminTest(
  "import and compare enter an idle automount",
  String.raw`
  ${BEGIN}
  mkdir -p old/lab maps/home disk; echo results >disk/results; echo text >maps/readme
  python3 '${here("automount.py")}' disk old/lab maps/home >ready &
  eventually '[ -s ready ]'
  archive import old $MNT/all; umount old/lab
  archive import old/lab $MNT/lab; umount old/lab
  archive run --once; umount old/lab
  archive compare old $MNT/all; umount old/lab
  archive stage -r $MNT; is "$(cat $MNT/all/lab/results $MNT/lab/results)" $'results\nresults'
  for _ in 1 2; do has "$(archive import maps $MNT/maps 2>&1)" 'home: it belongs to an automounter'; done
  archive run --once
  has "$(archive status)" 'maps: the source can go.*names that an automounter does not list'
  down
`,
  { unless: whyNoAutofs() },
);
