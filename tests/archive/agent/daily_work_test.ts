/**
 * The questions of docs/archive/daily-work.md and the examples of docs/archive/pins.md on a real mount. Where an
 * answer does not depend on time, it must be the page's.
 */

import assert from "node:assert/strict";
import { adminTest } from "../../helpers/admin.ts";

const path = (relative: string) => new URL(relative, import.meta.url).pathname;
const pages = ["daily-work", "monitoring", "pins"]
  .map((name) => Deno.readTextFileSync(path(`../../../docs/archive/${name}.md`))).join("");

/** A command that one of the pages has. */
function command(text: string): string {
  assert.ok(pages.includes(`# ${text}\n`) || pages.includes(`\`${text}\``), text);
  return text.replace(/^scoutfs /, "").replaceAll("/mnt/vol", "$MNT").replace("/mnt/past", "past");
}

/** Runs a command of a transcript, and compares what it prints. */
function asShown(words: string): string {
  const text = `scoutfs archive ${words}`, run = command(text);
  const [shown] = pages.split(`# ${text}\n`)[1].split(/^(?:# |```)/m);
  return `diff <(timeless <<'END'\n${shown}END\n) <(trap - ERR; ${run} 2>&1 | timeless)`;
}

const archive = (words: string) => command(`scoutfs archive ${words}`);

adminTest(
  "the questions of daily work, and pins",
  String.raw`
  . '${path("../../cli/archive.sh")}'
  timeless() { sed -E "/^building this host/d; s/[0-9-]{10}T[0-9:.]+(Z|[+-][0-9:]+)/TIME/; s,$MNT,/mnt/vol,g"; }
  printf '%s\n' alice:x:1234:1234::/:/bin/sh bob:x:1235:1234::/:/bin/sh | cat - /etc/passwd >passwd
  echo lab:x:1234: | cat - /etc/group >group; mount --bind passwd /etc/passwd; mount --bind group /etc/group
  configure main; archive init; chmod 755 .; umask 022
  (cd $MNT; mkdir -p film/2025 home/alice home/bob
    head -c 90M /dev/zero >film/2025/harbour.mov; head -c 40M /dev/zero >film/river.mov
    seq 100000 >home/alice/thesis; echo 1 >home/alice/todo; echo 2 >home/alice/notes.txt; chown -R alice:lab film home)
  archive run --once; start_past; then=$(readlink past/latest)
  rm $MNT/home/alice/notes.txt; archive run --once; archive release $MNT/film/2025/harbour.mov
  seq 300000 >$MNT/home/bob/results.csv; chown bob:lab $MNT/home/bob/results.csv

  ${asShown("du /mnt/vol --by user")}
  ${asShown("find /mnt/vol --uncopied --long")}
  ${asShown("find /mnt/vol/home --deleted --since yesterday")}
  (cd $MNT/home/alice; as_user ${
    command("cp /mnt/past/TIME/home/alice/notes.txt .").replace("past/TIME", "$OLDPWD/past/$then")
  })
  is $(<$MNT/home/alice/notes.txt) 2; kill $past; wait $past

  name=$MNT/$'\e[31m\xff\n'; cp original "$name"; archive release --wait "$name" $MNT/home/bob/results.csv
  mv main away; start_agent; as_user cmp original "$name" & reader=$!
  eventually '${
    archive("top")
  } >top; grep -aq "^alice.*target main: " top && grep -aq " keeper " top'
  LC_ALL=C grep -aE "^alice +$HOSTNAME +[0-9]+ (s|min) +- +$MNT/"'\\x1b\[31m.\\n  target main: ' top
  grep -aE "^$HOSTNAME +keeper .*serving 1 reader" top; grep -aE '^to stage +0 ' top
  eventually 'archive top --json >top; grep -aq "user.:.alice" top'
  has "$(<top)" '"user":"alice".*"path_hex":"[0-9a-f]*1b5b33316dff0a"'
  # A cause is logged once, and a keeper may miss the target before the reader does.
  stop_agent; start_agent --stage-only; eventually 'grep -aq "waits: target main" agent.log'
  mv away main; wait $reader; eventually 'grep -aq "staging: working again" agent.log'
  is_resolved() { LC_ALL=C grep -aA1 'error: \\x1b\[31m.\\n waits: target main' | grep '^    .*resolved at'; }
  eventually '${archive('log --since "yesterday 18:00"')} | is_resolved'; stop_agent

  ${asShown('pin /mnt/vol/film --for "2 weeks"').replace("2>&1", "2>/dev/null")}
  archive pin --wait $MNT/home/bob/results.csv; is_online $MNT/home/bob/results.csv
  ${asShown("pin --list")}
  ${asShown("unpin /mnt/vol/film")}
  ${asShown("release /mnt/vol/home/bob/results.csv")}
  ${asShown("release --force /mnt/vol/home/bob/results.csv")}
  down
`,
  { dataBytes: 2 ** 30 },
);
