/** Exporting by the manual after the volume is gone, as root and as another user. */

import { procedureTest, shown } from "./procedure.ts";

procedureTest(
  "the examples of exporting",
  String.raw`
  targets nas; sed -i /^settle/d $TOML; archive init
  mkdir -p $MNT/project/closed; cp original $MNT/project/report; echo secret >$MNT/project/closed/f
  chown 77 $MNT/project/report; chmod 4444 $MNT/project/report; chmod 500 $MNT/project/closed
  setfattr -n user.a -v b $MNT/project/report; setfacl -m u:5:r $MNT/project/report
  fields() { (cd $1; find project -printf '%p %m %U %T@\n' | sort; getfattr -dm '^(user|system)' project/report); }
  ${shown("leaving#before-you-leave-for-good")}
  fields $MNT >fields; down; rmdir $MNT; sleep 1
  ${shown("leaving#export-everything")}
  ${shown("leaving#export-a-part-or-an-earlier-state")}
  ${shown("leaving#export-as-a-tar-stream")}
  for copy in new then unpacked; do cmp original /srv/$copy/project/report; done
  for copy in new unpacked; do fields /srv/$copy | diff fields -; done

  refused 'is in target nas' archive export --to /srv/nas/out
  mkdir alias; mount --bind /srv/nas alias
  refused 'is in the target at .*/alias' archive export --to alias/new/out; umount alias
  refused 'original exists' archive export --tar original
  refused 'standard output: No space left' bash -c "scoutfs archive export --tar - >/dev/full"
  mkdir small; mount -t tmpfs -o size=1m small small
  refused 'small/a/b: No space left' archive export --to small/a/b; is "$(find small -name report)" ''

  install_for_users; install -m 644 $TOML home; chmod -R a+rX /srv/nas; cd home
  ${shown("leaving#what-is-kept")}
  cd $top; fields home/new | diff <(sed -E 's/ (0|77) / 1234 /; s/ 4444 / 444 /' fields) -
  rm home/new/project/closed/f; touch -r /srv/new/project/closed home/new/project/closed
  user export -c home/archive.toml --to home/new; is $(<home/new/project/closed/f) secret
  is $(stat -c %a home/new/project/closed) 500`,
);
