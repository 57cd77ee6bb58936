/** `archive mount` on the real kernel: users, a lost volume, targets that fail, and Samba. */

import { adminTest } from "../../../helpers/admin.ts";

const path = (relative: string) => new URL(relative, import.meta.url).pathname;
const WORDS = `. '${path("../../../cli/archive.sh")}'`;

adminTest(
  "users get their own old files and nothing of others', also while the volume is lost",
  String.raw`
  ${WORDS}
  chmod 755 .; configure nas; archive init
  (cd $MNT; mkdir -m700 hers his; mkdir many; seq 700 | (cd many; xargs touch)
    cp ../original hers/film; chown -R 1234 hers; echo secret >his/secret; chown -R 55 his
    echo shared >shared; chmod 600 shared; setfacl -m u:1234:r shared; setfattr -n trusted.t shared
    echo unread >unread; echo closed >closed; setfacl -m u:1234:- closed; setfattr -n user.note -v closed closed
    truncate -s 1G sparse; spoil sparse 500000000; setfattr -n user.raw -v 0x00ff sparse
    cp /usr/bin/id id; chmod u+s id; mknod null c 1 3; mkfifo fifo; ln -s $'\xff\n' link; ln id id2
    touch -d 1960-01-01 fifo; head -c 21M /dev/urandom | tee ../large >large)
  archive run --once >/dev/null
  facts() { (cd $1; stat -c '%n %A %u %g %s %t %T %y %z %w' hers/film many/7 sparse id null fifo link); }
  facts $MNT >facts; down

  refused 'would cover the volume' archive mount .
  refused 'mount point nowhere: No such file' archive mount nowhere
  start_past; refused 'mounted there already' archive mount past
  then=past/$(readlink past/latest); is "$(ls past)" "$(basename $then)"$'\nlatest'
  is "$(facts $then)" "$(<facts)"; is $(ls -a $then/many | wc -l) 702; cmp large $then/large
  fails 1 'Read-only' touch $then/new
  cp -a $then/sparse $then/id $then/id2 .
  is $(stat -c %b sparse) 8; is $(stat -c %h id) 2; has "$(getfattr -e hex -d sparse)" 0x00ff

  mkdir own; chown 1234 own; as_user cp -a $then/hers own; cmp original own/hers/film
  is $(as_user cat $then/shared) shared; is $(as_user $then/id -u) 1234
  # What root has read is in the kernel's caches.
  cat $then/his/secret $then/closed >/dev/null; has "$(getfattr -m- $then/shared)" trusted.t
  for look in "ls $then/his" "stat $then/his/secret" "stat $then/his/none" "cat $then/closed" \
    "getfattr -n user.note $then/closed" "cat $then/null"; do
    has "$(as_user $look 2>&1 || true)" 'Permission denied'
  done
  is "$(as_user getfattr -m- $then/shared | sed 1d)" system.posix_acl_access
  fails 1 'No such file' stat $then/.archive

  up; echo new >$MNT/new; echo hangs >$MNT/hangs; ls nas/packs/*/* >old_packs; archive run --once >/dev/null
  eventually '[ -e past/latest/new ]'; [ ! -e $then/new ]
  mv nas away
  fails 1 'Input/output error' cat past/latest/new; grep -q 'error: .*Z/new: ' past.log
  is $(ls past/latest/many | wc -l) 700
  mv away nas; eventually 'cat past/latest/new >read'; is $(<read) new

  # A filesystem whose server is stopped stands in for a file server that hangs.
  pack=$(ls nas/packs/*/* | grep -vFf old_packs); cp $pack $MNT/pack; mount --bind $MNT/pack $pack
  freeze $(server)
  dd <past/latest/hangs & cached=$!; dd iflag=direct <past/latest/hangs & direct=$!
  for reader in $cached $direct; do
    eventually "grep -q dd /proc/$reader/comm && grep -q 'State:.[DS]' /proc/$reader/status"
  done
  is $(ls past/latest/many | wc -l) 700; is $(cat past/latest/unread) unread
  kill $cached $direct; eventually "ended $cached && ended $direct"
  # They have not waited for the target's timeout.
  is "$(sed -n /hangs/p past.log)" ""
  kill -CONT $(server); is $(cat past/latest/hangs) hangs; umount -l $pack

  # The target moves, and the mount follows the file.
  cp $TOML right
  is_refused() { sed "$1" right >$TOML; eventually "grep -q 'stays in force.*$2' past.log"; }
  is_refused 's|/spool|/past/spool|' 'would cover the spool'
  is_refused "s|/nas'|/typo'|" 'target nas'
  is_refused 's/target.nas/target.other/' 'target nas is left out'
  mv nas moved; sed "s|/nas'|/moved'|" right >$TOML; eventually 'grep -q reloaded past.log'
  echo later >$MNT/later; archive run --once >/dev/null; eventually '[ -e past/latest/later ]'
  is $(cat past/latest/later) later
  kill -9 $past; eventually "ended $past"; start_past; is $(cat past/latest/new) new
  kill $past; wait $past; is "$(ls past)" ""; down
`,
);

adminTest(
  "the past shares stage_per_day with the volume, and goes on when that hangs or is gone",
  String.raw`
  ${WORDS}
  chmod 755 .; configure nas
  printf '%s\n' '[[rule]]' 'user = "no-such-user"' '[[rule]]' 'stage_per_day = "10M"' >rules
  sed 1,2d rules >>$TOML; archive init
  for name in a b c d e f; do mkdir $MNT/$name; head -c 3M /dev/urandom >$MNT/$name/file; done
  archive run --once >/dev/null; archive release -r $MNT >/dev/null
  start_agent --stage-only; as_user cat $MNT/a/file >/dev/null; stop_agent
  # The limit's rule has another number here.
  sed '/^\[\[rule/,$d' $TOML | cat - rules >past.toml; TOML=past.toml start_past
  grep -q 'unknown user .no-such-user' past.log
  get() { as_user cat past/latest/$1/file >/dev/null; }
  get b; get c; refused 'quota exceeded' get d; get b
  start_agent --stage-only; refused 'quota exceeded' as_user cat $MNT/e/file; stop_agent
  is "$(sed -n /memory/p past.log)" ""

  freeze $(server); cat past/latest/d/file >/dev/null
  grep -q 'warning: stage_per_day .* memory: .* does not answer' past.log
  refused 'quota exceeded' get e
  # The past has the volume open for a moment whenever it writes its counts.
  kill -CONT $(server); eventually "umount $MNT 2>/dev/null"; released
  cat past/latest/{e,f}/file >/dev/null; refused 'quota exceeded' cat past/latest/a/file
  # What it has counted alone reaches the volume.
  up; stop_past; start_agent --stage-only; refused 'quota exceeded' cat $MNT/f/file; stop_agent
  start_past; freeze $(server); get b; stop_past; kill -CONT $(server); down
`,
);

/** The share of the manual. */
const [, SHARE] = /```ini\n([^]*?)```/.exec(
  Deno.readTextFileSync(path("../../../../docs/filesystem/gateways.md")),
)!;

adminTest(
  "the offline state is an attribute that nothing copies; Samba shows it, and previous versions",
  String.raw`
  ${WORDS}
  chmod 755 .; configure nas; archive init; install -d -o nobody $MNT/project $MNT/project/sub
  cat >smb.conf <<'END'
${SHARE}END
  sed -i "s,/mnt/vol,$MNT,; s,/mnt/past,$PWD/past," smb.conf
  for dir in /var/lib/samba /var/cache/samba /var/log/samba; do mount -t tmpfs state $dir; done
  mkdir /var/lib/samba/private
  printf '[global]\n' >>smb.conf
  for key in 'lock directory' 'pid directory' 'ncalrpc dir'; do echo "$key = /var/cache/samba"; done >>smb.conf
  printf 'secret\nsecret\n' | smbpasswd -c smb.conf -s -a nobody >/dev/null
  # Its helpers end with their namespace of processes.
  unshare --net --pid --fork --kill-child sh -c \
    'ip link set lo up; exec smbd -F --no-process-group -s smb.conf' </dev/null >smbd.log 2>&1 & smbd=$!
  smb() { nsenter -t $smbd -n smbclient -s smb.conf -U nobody%secret //127.0.0.1/project -c "$1"; }
  eventually "[ \$(readlink /proc/$smbd/ns/net) != $(readlink /proc/$$/ns/net) ]"
  eventually 'smb "put original sub/put; setmode sub/put +h" >/dev/null 2>&1'
  cd $MNT/project/sub; echo first >plain; chown nobody plain; cd $OLDPWD; sub=$MNT/project/sub
  bits() { smb 'ls sub/*' | awk '$1 ~ /^p/ { print $1, $2 }' | sort | xargs; }
  offline() { getfattr --only-values --absolute-names -n scoutfs.offline $1; }
  stored() { getfattr --absolute-names -d -m- -e hex $sub/plain $sub/put; }

  is "$(bits)" 'plain N put AH'; is $(offline $sub/put) 0; stored >before
  archive release -r --wait $sub >/dev/null
  is "$(bits)" 'plain o put AHo'; is $(offline $sub/put) 1
  is $(online_blocks $sub/put) 0; is "$(stored)" "$(<before)"
  cp -a --attributes-only $sub/put copy; is "$(getfattr -d -m- -e hex copy | sed 1d)" "$(grep DOS before)"
  smb 'setmode sub/put -h; setmode sub/put +h'; is "$(stored)" "$(<before)"
  fails 1 'No such attribute' offline $sub; fails 1 Invalid setfattr -n scoutfs.offline -v 0 $sub/put

  archive run --once >/dev/null; start_past; then=$(readlink past/latest)
  is "$(getfattr -d -m- -e hex past/latest/project/sub/put | sed 1d)" "$(grep DOS before)"
  archive stage -r $sub >/dev/null; is "$(bits)" 'plain N put AH'
  echo second >$sub/plain; rm $sub/put; archive run --once >/dev/null
  token=@GMT-$(echo $then | tr -- -T .- | cut -c1-19)
  has "$(smb 'allinfo sub/plain')" "$token"
  smb "get $token/sub/plain old; get $token/sub/put got; get sub/plain new"
  is "$(cat old new | xargs)" 'first second'; cmp original got
  kill -9 $smbd; eventually 'umount past'; wait $past; eventually 'umount $MNT'; released
`,
);

adminTest(
  "a directory that is closed later is closed in the past, and to the same users",
  String.raw`
  ${WORDS}
  chmod 755 .; configure nas; archive init
  mkdir -p $MNT/staff/sub; echo pay >$MNT/staff/sub/pay; archive run --once >/dev/null
  chgrp 77 $MNT/staff; chmod 750 $MNT/staff; archive run --once >/dev/null
  start_past; then=past/$(ls past | head -1)
  member() { setpriv --reuid=55 --regid=55 --groups=77 "$@"; }
  is $(stat -c %a $then/staff) 755
  # Others have just filled the kernel's caches.
  ls -lR $then >/dev/null; is $(member cat $then/staff/sub/pay) pay
  for look in "ls $then/staff" "ls $then/staff/sub" "cat $then/staff/sub/pay" "stat $then/staff/no"; do
    has "$(as_user $look 2>&1 || true)" 'Permission denied'
  done
  has "$(cd $then/staff/sub; as_user cat pay 2>&1 || true)" 'Permission denied'
  stop_past

  # The directories above the volume and above a source count too.
  mkdir -p closed/old; chmod 700 closed; echo x >closed/old/f
  has "$(archive import closed/old $MNT/new 2>&1)" 'closed too'; is $(stat -c %a $MNT/new) 700
  sed "s|$MNT|$PWD/closed/vol|" $TOML >hidden.toml
  refused 'keeps users out' scoutfs archive mount -c hidden.toml past
  scoutfs archive export -c hidden.toml --to out staff; is $(stat -c %a out) 700
  `,
);

adminTest(
  "a file that is closed later, or moved into a closed directory, cannot be read in the past",
  String.raw`
  ${WORDS}
  chmod 755 .; configure nas; archive init; mkdir -m700 $MNT/closed; mkdir $MNT/d; cd $MNT/d
  for f in chmodded moved saved gone linked open deleted hers; do echo $f >$f; done; chown 1234 hers
  cp /usr/bin/true program; chmod 711 program; cd - >/dev/null; archive run --once >/dev/null
  (cd $MNT/d; chgrp 77 chmodded; chmod 640 chmodded gone; mv moved linked ../closed
    ln ../closed/linked ..; echo new >new; mv new saved; rm deleted; install -m600 open new; mv new hers)
  archive run --once >/dev/null; chmod 600 $MNT/d/saved; rm $MNT/d/gone; archive run --once >/dev/null
  start_past; then=past/$(ls past | head -1)/d
  # Others have just filled the kernel's caches.
  cat $then/* >/dev/null; is $(setpriv --reuid=55 --regid=55 --groups=77 cat $then/chmodded) chmodded
  for f in chmodded moved saved gone; do has "$(as_user cat $then/$f 2>&1 || true)" 'Permission denied'; done
  for f in linked open deleted hers; do is $(as_user cat $then/$f) $f; done
  as_user $then/program
  stop_past
  `,
);
