/** The help of `scoutfs archive`: its groups, its spellings, and each example on a real mount. */

import assert from "node:assert/strict";
import { exampleOf, LESSONS } from "../../cli/archive/help.ts";
import { describeCommands, subcommandsOf } from "../../packaging/manual.ts";
import { procedureTest } from "../archive/manual/procedure.ts";
import { adminTest } from "../helpers/admin.ts";

const lessons = new Map(Object.values(LESSONS).flatMap((group) => Object.entries(group)));
const notRun = new Set(lessons.keys());

const examples = (...names: string[]) =>
  names.map((name) => (notRun.delete(name), exampleOf(name, lessons.get(name)!))).join("\n");

adminTest(
  "the first steps of scoutfs --help run as they are printed",
  String.raw`
  mkdir empty; cd empty; scoutfs --help | sed -n '/^To try/,/^$/s/^  *//p' >../steps
  said=$(bash -e ../steps)
  has "$said" 'released 1 file.*equal, with all copies.*restored 1 path.*staged 1 file'
  released`,
);

procedureTest(
  "the help's examples take files through the archive",
  String.raw`
  has "$(scoutfs archive --help)" '^Usage: scoutfs archive .*Every day:.  status .*  restore .*For all users'
  has "$(scoutfs help archive tape label --target)" '^Usage: scoutfs archive tape label '
  project; mkdir /media/card /mnt/past; cp -a $MNT/project /media/card
  ${examples("init", "copy")}
  fails 1 'no restore point' ${examples("compare")}
  scoutfs archive run --once
  ${examples("compare", "release", "run", "status")}
  is "$(${examples("find")})" $MNT/project/results.csv
  rm $MNT/project/report
  ${examples("versions", "restore", "stage")}
  cmp report $MNT/project/report
  id=$(scoutfs archive stage --detach --for 3d --f - <<<$MNT/project/report); scoutfs archive run --once
  has "$(scoutfs archive requests --json $id)" '"keepMs":259200000'
  ${examples("requests", "wait", "cancel").replaceAll(/\w{16}/g, "$$id")}
  ${examples("du", "quota set", "quota", "pin", "unpin", "token", "top", "log", "report", "verify")}
  ${
    examples(
      "rehearse",
      "recover-config",
      "adopt",
      "export",
      "rescan",
      "reclaim",
      "upgrade",
      "import",
    )
  }
  ${examples("serve").replace(":8443", ":0")} 2>serve.log &
  eventually 'grep -qs serving serve.log'; kill $!; wait $!
  ${examples("mount")} 2>past.log &
  eventually 'grep -qs serving past.log'; cmp report /mnt/past/latest/project/results.csv -n 1000
  umount /mnt/past; wait $!; down`,
);

procedureTest(
  "the help's examples drain a target, and manage the cartridges of a model library",
  String.raw`
  targets old new; project; scoutfs archive init; scoutfs archive run --once
  setting 'catalog.targets = ["new"]'; printf '[[rule]]\ncopies = ["new"]\n' >>$TOML
  ${examples("drain")}
  down; targets; export SCOUTFS_TAPES=$PWD/tapes; mkdir -p tapes/A0000{1,2}L9
  echo 'lto = { changer = "/srv/changer", drives = ["/srv/drive"], records = "/srv/lto.db" }' >>$TOML
  scoutfs() {
    "$DENO" run -A --no-check --preload $CHECKOUT/tests/archive/golden/stored_tapes.ts $CHECKOUT/scoutfs.ts "$@"
  }
  ${examples("tape label", "tape", "tape list", "tape save", "tape rebuild", "tape disable")}
  ${examples("tape enable", "tape test")}
  # No labelled cartridge stays in the library.
  fails 1 'exported to mail slot.*newest catalog is not' ${examples("tape export")}
  ${examples("tape import")}
  # A second target is kept off these cartridges, unless it is in another library.
  echo 'same = { changer = "/srv/changer", drives = ["/srv/drive2"], records = "/srv/same.db" }' >>$TOML
  echo 'apart = { changer = "/srv/changer3", drives = ["/srv/drive3"], records = "/srv/apart.db" }' >>$TOML
  fails 1 'A00001L9 belongs to target lto' scoutfs archive tape rebuild --target same --dry-run
  has "$(scoutfs archive tape rebuild --target apart --dry-run)" 'A00001L9: would be read'
  sed -i '/^same =/d; /^apart =/d' $TOML
  rm -r tapes/A00001L9
  ${examples("tape forget")}`,
);

Deno.test("each subcommand shows an example that is run, and each flag has one kind of value", async () => {
  const archive = (await describeCommands()).find(({ entry }) => entry.name === "archive")!;
  const values = new Map<string, string>();
  for (const [words, { entry, notes, options }] of subcommandsOf("scoutfs archive", archive)) {
    assert.match(notes, new RegExp(`^Example:\n  ${words} ${entry.name}`, "m"));
    for (const [flags] of options) {
      const [, name, value = ""] = /--(keep|files|to|for)(?: (.*))?$/.exec(flags) ?? [];
      assert.equal(value, values.get(name) ?? value, `${entry.name} ${flags}`);
      values.set(name, value);
    }
  }
  assert.deepEqual([...notRun], []);
});
