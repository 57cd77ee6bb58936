/** The questions of docs/archive/daily-work.md, and pins, by the manual. */

import assert from "node:assert/strict";
import { textOf } from "./examples.ts";
import { procedureTest, shown } from "./procedure.ts";

/** A command of the table of questions. */
function command(text: string): string {
  assert.ok(textOf("daily-work").includes(`\`${text}\``), text);
  return text;
}

procedureTest(
  "the questions of daily work, and pins",
  String.raw`
  targets main; archive init
  fill $MNT/film/2025/harbour.mov 90M; fill $MNT/film/river.mov 40M
  (cd $MNT; mkdir -p home/alice home/bob
    seq 100000 >home/alice/thesis; echo 1 >home/alice/todo; echo 2 >home/alice/notes.txt; chown -R alice:lab film home)
  archive run --once; start_past; then=$(readlink past/latest)
  rm $MNT/home/alice/notes.txt; archive run --once; archive release $MNT/film/2025/harbour.mov
  seq 300000 >$MNT/home/bob/results.csv; chown bob:lab $MNT/home/bob/results.csv

  ${shown("daily-work#where-the-bytes-are/2")}
  ${shown("daily-work#where-the-bytes-are/3")}
  ${shown("daily-work#finding-files")}
  ${shown("daily-work#finding-what-is-gone")}
  rm $MNT/home/alice/notes.txt
  (cd $MNT/home/alice; as_user ${
    command("cp /mnt/past/TIME/home/alice/notes.txt .").replace("/mnt/past/TIME", "$top/past/$then")
  })
  is $(<$MNT/home/alice/notes.txt) 2; kill $past; wait $past

  name=$MNT/$'\e[31m\xff\n'; cp original "$name"; archive release --wait "$name" $MNT/home/bob/results.csv
  mv /srv/archive /srv/away; start_agent; as_user cmp original "$name" & reader=$!
  eventually '${
    command("scoutfs archive top")
  } >top; grep -aq "^alice.*target main: " top && grep -aq " keeper " top'
  LC_ALL=C grep -aE "^alice +$HOSTNAME +[0-9]+ (s|min) +- +$MNT/"'\\x1b\[31m.\\n  target main: ' top
  grep -aE "^$HOSTNAME +keeper .*serving 1 reader" top; grep -aE '^to stage +0 ' top
  eventually 'archive top --json >top; grep -aq "user.:.alice" top'
  has "$(<top)" '"user":"alice".*"path_hex":"[0-9a-f]*1b5b33316dff0a"'
  # A cause is logged once, and a keeper may miss the target before the reader does.
  stop_agent; start_agent --stage-only; eventually 'grep -aq "waits: target main" agent.log'
  mv /srv/away /srv/archive; wait $reader; eventually 'grep -aq "staging: working again" agent.log'
  is_resolved() { LC_ALL=C grep -aA1 'error: \\x1b\[31m.\\n waits: target main' | grep '^    .*resolved at'; }
  eventually '${command('scoutfs archive log --since "yesterday 18:00"')} | is_resolved'; stop_agent

  archive stage $MNT/home/bob/results.csv; is_online $MNT/home/bob/results.csv
  ${shown("copying-and-releasing#pin-and-unpin")}
  archive pin --wait $MNT/film; is_online $MNT/film/2025/harbour.mov
  ${shown("copying-and-releasing#what-a-pin-covers", {}, { exit: 1 })}
  ${shown("copying-and-releasing#releasing-all-the-same", { exit: 1 })}
  down
`,
  { dataBytes: 2 ** 30 },
);
