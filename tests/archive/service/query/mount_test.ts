/**
 * `find` and `du` on a real mount, beside GNU's, and the past beside listings that were taken at its time:
 * as root and as an ordinary user. SCOUTFS_TREE names another tree, and SCOUTFS_SECONDS for how long it is
 * changed.
 */

import { adminTest } from "../../../helpers/admin.ts";
import { sampleOr } from "../../../helpers/long.ts";

const path = (relative: string) => new URL(relative, import.meta.url).pathname;
const TREE = Deno.env.get("SCOUTFS_TREE");
const SECONDS = Number(Deno.env.get("SCOUTFS_SECONDS") ?? 0);
/** The comparisons after each round read the whole tree several times. */
const ROUNDS = Math.max(1, Math.round(SECONDS / 1800));

adminTest(
  "find and du equal GNU's, the past equals what was, and a user learns only what she could see",
  String.raw`
  . '${path("../../../cli/archive.sh")}'
  install_for_users
  as_user() { setpriv --reuid=1234 --regid=1234 --groups=77 "$@"; }
  configure nas; echo 'catalog.every = "1m"' >>$TOML; chmod 600 $TOML; archive init
  cp -a '${
    TREE ?? path(sampleOr("../../../net", "../../../fs"))
  }' $MNT/t; chmod 755 $MNT/t; cp original $MNT/t/old; touch -d 2001-01-01 $MNT/t/old
  refused 'no archive agent on this host' user du $MNT
  start_agent; start_past

  # list_tree WHO DIR. The user may be unable to read the checkout.
  list_tree() { $1 /usr/bin/python3 - "$2" <'${path("list_tree.py")}'; }
  # write_point NAME: makes that file, and waits until the newest point has it.
  write_point() {
    touch $MNT/$1; stop_agent; archive run --once >/dev/null; start_agent
    eventually "[ -e past/latest/$1 ]"
  }
  # Lists the tree as it is, and notes the restore point that has it so.
  take_copy() {
    archive stage -r $MNT/t >/dev/null
    for who in env as_user; do list_tree $who $MNT/t >copy.$1.$who; done
    write_point round$1; readlink past/latest >point.$1
  }
  same_as_copy() {
    for who in env as_user; do list_tree $who past/$(<point.$1)/t >seen; diff copy.$1.$who seen; done
    echo "$(<point.$1): $(wc -l <copy.$1.env) paths as they were; a user sees $(wc -l <seen)" >>figures
  }

  # same_as_find 'GNU OPTIONS' OUR OPTIONS...: for $who, who runs ours as $ours.
  same_as_find() {
    { $who find $MNT/t $1 -print0 2>/dev/null || true; } | sort -z >expected; shift
    $ours find $MNT/t -0 "$@" | sort -z >found
    [ -s expected ] && diff <(tr '\0' '\n' <expected) <(tr '\0' '\n' <found)
  }
  same_as_du() {
    { $who find "$1" -type f -print0 2>/dev/null || true; } | $who du -bc --files0-from=- >expected
    has "$($ours du --json --by $2 "$1" | tail -1)" "\"bytes\":$(tail -1 expected | cut -f1),"
  }
  set -f
  for round in $(seq ${ROUNDS}); do
    archive release -r --wait $MNT/t >/dev/null; archive du $MNT/t >/dev/null
    python3 '${path("change_tree.py")}' $MNT/t $round ${SECONDS / ROUNDS} & changer=$!
    archive du $MNT/t >/dev/null
    [ ! -e point.$((round - 1)) ] || same_as_copy $((round - 1))
    wait $changer
    # The changes can leave no old file, and a search that finds nothing fails.
    head -c 3000 original >$MNT/t/old$round; touch -d 2001-01-01 $MNT/t/old$round
    who=env ours=archive
    same_as_find ''
    same_as_find '-type f -size +2000c ! -newermt 2020-01-01' \
      --type f --size +2000 --modified-before 2020-01-01
    same_as_du $MNT/t dir
    echo "round $round: $(wc -l <expected) files of $(tail -1 expected | cut -f1) bytes" >>figures
    who=as_user ours=user
    same_as_find ''
    same_as_find '-name *[0-9] ( -uid 0 -o -uid 55 )' --name '*[0-9]' --user root,55
    same_as_du $MNT/t age
    take_copy $round
  done
  set +f

  rm -r $MNT/t; write_point emptied; [ ! -e past/latest/t ]
  same_as_copy ${ROUNDS}
  echo "the mount of the past took at most $(grep VmHWM /proc/$past/status | tr -dc 0-9) KiB" >>figures
  stop_past

  mkdir -m750 $MNT/closed; echo 1 >$MNT/closed/secret; echo 1 >$MNT/$'\e[31m\xff\n'
  refused 'closed: Permission denied' user find $MNT/closed
  user find $MNT --name $'*31m\xff*' --long >found
  LC_ALL=C grep -aE '^-rw-r--r-- root +root +2 .* online.*/\\x1b\[31m.\\n$' found
  has "$(user find $MNT --name $'*31m\xff*' --json)" '"path_hex":"[0-9a-f]*1b5b33316dff0a"'
  refused 'only root' user find $MNT --target nas
  for command in top log 'pin --list'; do refused 'only root' user $command; done
  refused 'only root' user report -o home/report.html

  # More questions than the agent answers at once wait for their turn, but not for unread answers.
  mkdir -m755 $MNT/many; (cd $MNT/many; seq -f %0200g 3000 | xargs touch)
  python3 -c 'if True:
    import os, socket, sys
    place = os.open(sys.argv[1], os.O_PATH); os.setgroups([]); os.setegid(1234); os.seteuid(1234)
    def ask(question):
      peer = socket.socket(socket.AF_UNIX); peer.connect("/proc/self/fd/%d" % place)
      peer.sendall(question.encode() + b"\n"); return peer.makefile()
    unread = [ask("{\"kind\":\"find\",\"path\":\"many\",\"filter\":{}}") for _ in range(2)]
    walks = [ask("{\"kind\":\"du\",\"path\":\"\",\"by\":\"dir\"}") for _ in range(3)]
    lookups = [ask("{\"kind\":\"quota\",\"path\":\"\"}") for _ in range(3)]
    for answer in lookups + walks + unread: assert "asOf" in answer.readlines()[-1]
  ' $SCOUTFS_RUNTIME_DIR/questions/*.socket

  # The directories above the mount count too, also for one who speaks to the socket herself.
  chmod 700 .
  has "$(python3 -c 'if True:
    import os, socket, sys
    place = os.open(sys.argv[1], os.O_PATH); os.setgroups([]); os.setegid(1234); os.seteuid(1234)
    for question in [b"{\"kind\":\"du\",\"path\":\"\",\"by\":\"dir\"}\n", b"{\"kind\":1}\n"]:
      peer = socket.socket(socket.AF_UNIX); peer.connect("/proc/self/fd/%d" % place)
      peer.send(question); print(peer.makefile().read())
  ' $SCOUTFS_RUNTIME_DIR/questions/*.socket)" '^..errno.:13[^}]*}[^}]*not understand'
  stop_agent; down
`,
  { seconds: 400 + 3 * SECONDS, ...TREE && { metaBytes: 8 * 2 ** 30, dataBytes: 8 * 2 ** 30 } },
);
