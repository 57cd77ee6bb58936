/** What people type and save: a start without -A, edited files, numbers, odd names. */

import assert from "node:assert/strict";
import { editedText } from "../../cli/terminal/edited.ts";
import { formatRule, parseRule } from "../../cli/terminal/quota.ts";
import { adminTest } from "../helpers/admin.ts";
import { savedForms } from "../helpers/editors.ts";
import { run } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;

// With the runner's setting, loading a module takes a permission that users need not give.
Deno.env.delete("DENO_UNSTABLE_LAZY_DYNAMIC_IMPORTS");

/** Runs a command at a terminal, and gives its first argument as the answer to every prompt. */
const AT_TERMINAL = `
import os, pty, select, sys
pid, terminal = pty.fork()
if pid == 0: os.execv(sys.argv[2], sys.argv[2:])
said = b""
try:
    while True:
        if select.select([terminal], [], [], 1)[0]: said += os.read(terminal, 4096)
        # Again and again: Deno discards what is typed too early.
        elif b"Allow?" in said: os.write(terminal, sys.argv[1].encode() + b"\\n")
except OSError: pass
print(said.decode())
sys.exit(os.waitpid(pid, 0)[1] >> 8)`;

Deno.test("without -A and a terminal, one line gives the command", async () => {
  const each = "env ffi read write run sys net".split(" ").map((name) => `--allow-${name}`);
  for (const flags of [[], ["--allow-ffi"], each]) {
    const r = await run(Deno.execPath(), ["run", "-q", ...flags, PROGRAM, "fsck", "my meta"]);
    assert.match(r.err, /^scoutfs needs all permissions: deno run -A .* fsck 'my meta'\n$/);
    assert.equal(r.code, 8);
  }
});

Deno.test("commands that open no device run with single permissions, or ask for -A", async () => {
  const given = (names: string, ...args: string[]) => {
    const flags = names.split(" ").map((name) => `--allow-${name}`);
    return run(Deno.execPath(), ["run", "-q", ...flags, PROGRAM, ...args]);
  };
  for (const args of [["--version"], ["stat", "."], ["mkfs", "--help"]]) {
    const [some, all] = [await given("env ffi read sys", ...args), await given("all", ...args)];
    assert.deepEqual(some, all);
  }
  for (const names of ["net", "env", "env ffi"]) {
    const r = await given(names, "stat", ".");
    assert.match(r.err, /^scoutfs needs all permissions: deno run -A .* stat \.\n$/);
    assert.equal(r.code, 1);
  }
});

Deno.test("without -A at a terminal, Deno asks once", async () => {
  const cwd = await Deno.makeTempDir();
  const mkfs = [Deno.execPath(), "run", PROGRAM, "mkfs", "--size", "256M", "mé ta", "data"];
  for (const [answer, code, made] of [["n", 1, []], ["y", 0, ["data", "mé ta"]]] as const) {
    const r = await run("env", [
      "-u",
      "DENO_NO_PROMPT",
      "timeout",
      "120",
      "python3",
      "-c",
      AT_TERMINAL,
      answer,
      ...mkfs,
    ], { cwd });
    assert.deepEqual([r.code, r.out.match(/Allow\?/g)?.length], [code, 1], r.out + r.err);
    assert.deepEqual([...Deno.readDirSync(cwd)].map((e) => e.name).sort(), made);
  }
  await Deno.remove(cwd, { recursive: true });
});

Deno.test("a file is the same text however it was saved", () => {
  for (const [form, bytes] of savedForms("A=é\n\n# b\n")) {
    assert.equal(editedText(bytes).trimEnd(), "A=é\n\n# b", form);
  }
});

Deno.test("leading zeros make no number of a quota rule octal", () => {
  const rule = parseRule("010 08,L,- 000,G,S +0777,U,S D 0090 -");
  assert.equal(formatRule(rule), " 10 8,L,- 0,G,S 777,U,S D 90 -");
});

adminTest(
  "quota rules, the fencing configuration and fstab may come from Windows",
  String.raw`windows() { printf '%s\r\n' "$@" | iconv -t UTF-16; }
  windows "$DATA $MNT scoutfs metadev_path=$META" >fstab; LIBMOUNT_FSTAB=fstab scoutfs fsck -n $DATA
  windows SCOUTFS_FENCED_RUN=/bin/false '' SCOUTFS_FENCED_DELAY=1 >conf; scoutfs fenced -1 -c conf
  up; rule='1 15,L,- 0,L,- 7,U,S I 9 C'
  windows "$rule" '' '2 oops' | fails 1 'line 3 of' scoutfs quota-restore mnt
  windows '# limits' "$rule # guests" | scoutfs quota-restore mnt
  is "$(scoutfs quota-list mnt)" "  $rule"; down`,
);

adminTest(
  "control characters of a name reach no output",
  String.raw`odd=$'a\e[2J\nforged'
  plain() {
    scoutfs "$@" >out 2>&1 || true
    has "$(cat out)" forged; fails 1 '' grep -aE $'\e\\[2J|^forged' out
  }
  plain mkfs --size 256M "m$odd" "d$odd"; plain mkfs "m$odd" "d$odd"
  plain fsck -n "m$odd" "d$odd"; plain fsck -n "d$odd" "m$odd"
  plain change-quorum-config -F -Q "$odd" "m$odd"; plain df "--$odd"
  plain metadump "d$odd" dump; plain metarestore "$odd" new; plain fenced -c "$odd"
  plain mount -o $OPTIONS $DATA "$odd"
  mkdir "$odd"; MNT=$PWD/$odd; up; file=$odd/$odd
  touch "$file"; setfattr -n "scoutfs.hide.$odd" "$file"
  for list in ino-path get-referring-entries; do plain $list $(stat -c %i "$file") "$MNT"; done
  plain list-hidden-xattrs "$file"; plain stats; plain umount "$MNT" <"$file"
  down; plain print $META
  fails 1 '' grep -aE $'\e|^forged' run/mount.log`,
);

adminTest(
  "with single permissions stats and fenced work until they have to look at a mount",
  `some() { timeout 60 '${Deno.execPath()}' run --allow-{env,ffi,read,write,run,sys} '${PROGRAM}' "$@"; }
  request=run/fs/scoutfs/m/fence/1; mkdir -p $request; echo SCOUTFS_FENCED_RUN=/bin/true >conf
  for file in rid=1 ipv4_addr=127.0.0.1 fenced=0 error=0; do echo \${file#*=} >$request/\${file%=*}; done
  some stats; some fenced -1 -c conf; is $(cat $request/fenced) 1
  up; echo 0 >$request/fenced
  for command in stats 'fenced -c conf'; do fails 1 'needs all permissions' some $command; done
  down`,
);
