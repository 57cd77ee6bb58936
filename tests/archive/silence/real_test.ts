/**
 * The command lines on a real mount, with a bucket that drops its requests and a directory whose file
 * server hangs. All commands run at once, each with an access key of its own, by which its requests
 * are counted. It waits for the real timeout, and takes a sample unless `SCOUTFS_LONG=1`.
 */

import assert from "node:assert/strict";
import { adminTest } from "../../helpers/admin.ts";
import { FaultyS3 } from "../../helpers/faulty_s3.ts";
import { sampleOr } from "../../helpers/long.ts";
import { freePort } from "../../helpers/ports.ts";
import { ASK_NOTHING, COMMANDS } from "./commands.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;
const BOTH = ["cloud.*no reply", "nas.*no reply"];
const ONE = ["no reply"];

/** Each command's arguments, and what it must print. A daemon is stopped once it has printed that. */
const LINES: Record<string, [words: string, ...printed: string[]]> = {
  "status": ["", "target a +ok", ...BOTH],
  "copy": ["$MNT/new", "nas.*no reply|cloud.*no reply"],
  "release": ["$MNT/near/on $MNT/both", "released 1 file", ...ONE],
  "stage": ["$MNT/near/off $MNT/off", "staged 2 files"],
  "restore": ["--to $MNT/back $MNT/near/on", "restored", ...BOTH],
  "compare": ["original $MNT/both", ""],
  "find": ["--at now $MNT/near", "near/off", ...BOTH],
  "du": ["$MNT", ""],
  "quota": ["", ""],
  "requests": ["", ""],
  "wait": ["e0892a4e21cd8669", ""],
  "cancel": ["e0892a4e21cd8669", ""],
  "init": ["", ...ONE],
  "run": ["--once", ...BOTH],
  "quota set": ["--user root --bytes 10T", ""],
  "pin": ["$MNT/kept", ""],
  "unpin": ["$MNT/new", ""],
  "serve": [`--listen 127.0.0.1:${freePort()}`, "127.0.0.1"],
  "token": ["root", ""],
  "top": ["--iterations 1", ""],
  "log": ["", ""],
  "report": ["--output report.html", ""],
  "verify": ["", ...BOTH],
  "rehearse": ["", ...BOTH],
  "versions": ["$MNT/both", "3000000", ...BOTH],
  "mount": ["past", "serving"],
  "recover-config": ["", "mount ="],
  "adopt": ["", ...ONE],
  "import": ["source $MNT/in", "source/far.*no reply"],
  "export": ["--to out $MNT/both", "exported", ...BOTH],
  "rescan": ["--dry-run", ""],
  "reclaim": ["--dry-run", ...ONE],
  "drain": ["nas --onto a --keep --dry-run", ...ONE],
  "upgrade": ["--dry-run", ""],
};
const DAEMONS = ["serve", "mount"];
const CHOSEN = sampleOr(["status", "export", "import"], COMMANDS);
/** The requests that a command may have in flight when the silence is found. */
const MOST_REQUESTS = 8;

Deno.test("each command has a line", () => {
  assert.deepEqual(Object.keys(LINES).sort(), COMMANDS.toSorted());
});

const server = new FaultyS3(), requests = new Map<string, number>();
const end = Promise.withResolvers<Response>();
server.fault = ({ key, headers }) => {
  const id = /Credential=(\w+)/.exec(headers.authorization)![1];
  if (id === "SOUND") return;
  if (key !== "probe-alive") requests.set(id, (requests.get(id) ?? 0) + 1);
  return end.promise;
};
const idOf = (name: string) => name.replace(/\W/g, "");

const started = CHOSEN.map((name) => {
  const [words, last] = LINES[name], id = idOf(name);
  const stop = DAEMONS.includes(name)
    ? `eventually 'grep -qE "${last}" ${id}.said'; kill $!; `
    : "";
  return `silent ${id}; (scoutfs archive ${name} -c $PWD/${id}.toml ${words} >${id}.said 2>&1 &
    ${stop}wait $! || true; echo ${id} $((SECONDS - began)) s >>figures) 9>&- & running+=" $!"`;
});

adminTest(
  "each command ends beside a silent bucket and a hung directory, and says what it could not ask",
  String.raw`
  . '${WORDS}'
  configure nas a; echo SOUND:SECRET >keys; chmod 600 keys
  cat >>$TOML <<END
target.cloud = { s3 = '${server.endpoint}/b', credentials = '$PWD/keys' }
[[rule]]
path = ['near/**', 'in/**']
copies = ['a']
[[rule]]
END
  archive init; mkdir -p $MNT/near source/far past; touch source/f
  for f in near/on near/off both off kept; do cp original $MNT/$f; done
  archive run --once; archive release $MNT/near/off $MNT/off; echo text >$MNT/new
  silent() { echo $1:SECRET >$1.keys; chmod 600 $1.keys; sed "s,/keys,/$1.keys,; s,/spool,/$1.spool," $TOML >$1.toml; }
  # A FUSE filesystem that nobody serves hangs, until its descriptor is closed.
  exec 8<>/dev/fuse; mount -ict fuse -o fd=8,rootmode=40000,user_id=0,group_id=0 hung $PWD/nas
  exec 9<>/dev/fuse; mount -ict fuse -o fd=9,rootmode=40000,user_id=0,group_id=0 hung $PWD/source/far
  running= began=$SECONDS
  ${started.join("\n").replaceAll("9>&-", "8>&- 9>&-")}
  wait $running
  exec 8>&- 9>&-; umount -lc $PWD/nas $PWD/source/far; test -e $MNT/in/f; down
`,
  {
    inspect(dir, failure) {
      end.resolve(new Response());
      void server[Symbol.asyncDispose]();
      if (failure !== "") return;
      const wrong = CHOSEN.flatMap((name) => {
        const [, ...printed] = LINES[name], count = requests.get(idOf(name)) ?? 0;
        const said = Deno.readTextFileSync(`${dir}/${idOf(name)}.said`);
        const isRight = printed.every((pattern) => new RegExp(pattern).test(said)) &&
          !/internal error|Usage:|unknown option/.test(said) &&
          count <= (ASK_NOTHING.includes(name) ? 0 : MOST_REQUESTS);
        return isRight ? [] : [`${name}, after ${count} requests: ${said}`];
      });
      assert.equal(wrong.length, 0, wrong.join("\n"));
    },
  },
);
