/** Stage requests as they are typed, and the library, on a real mount. */

import { adminTest } from "../../../helpers/admin.ts";

const WORDS = new URL("../../../cli/archive.sh", import.meta.url).pathname;
const library = Deno.readTextFileSync(
  new URL("../../../../docs/developers/library.md", import.meta.url),
);
const [, EXAMPLE] = /## The archive\n[^]*?```ts\n([^]*?)```/.exec(library)!;

adminTest(
  "a user and a program ask for files, wait and let them go, while agents come and go",
  String.raw`. '${WORDS}'
  install_for_users; configure nas; chmod 600 $TOML; archive init
  mkdir $MNT/d; odd=$MNT/d/$'\xff\n'; echo odd >"$odd"
  for name in a b; do cp original $MNT/d/$name; done; install -m600 original $MNT/secret
  archive release -r --wait $MNT
  archive stage $MNT/d/a; has "$(user stage $MNT/d/a)" '1 already online'; archive release $MNT/d/a
  mv nas away; user stage --detach --keep 3d -r $MNT/d >id & asker=$!
  start_agent; wait $asker; id=$(<id)
  eventually "user requests $id | grep -q waiting"
  user wait $id >waited 2>&1 & waiter=$!
  kill -9 $agent; wait $agent || true; rm -rf nas; mv away nas; start_agent
  wait $waiter; has "$(<waited)" "request $id: done.*online +3 files"
  is_online $MNT/d/a; is_online "$odd"; cmp original $MNT/d/b
  has "$(user requests)" "$id +1234 +done +3 +3 +0 .*held until"
  has "$(archive requests --files $id)" 'online +[^ ]*/d/[^ ]*\\n'
  has "$(archive status $MNT/d/a)" "request $id"
  fails 1 "request $id holds it" archive release $MNT/d/a
  archive release --force $MNT/d/a; fails 1 'd/a: it has since been released' user wait $id
  has "$(user cancel $id)" 'holds no files'
  fails 1 'hold .* has ended' user wait $id
  archive release -r $MNT/d

  printf '%s\n' $MNT/secret $MNT/none $MNT/d $MNT/d/a /etc/passwd >list
  fails 1 'passwd. is not in the volume.*secret: Permission denied.*none: No such file.*staged 1 file' \
    user stage --files-from list
  ours=$(archive stage -d $MNT/secret); archive wait $ours; is_online $MNT/secret
  refused "there is no request $ours" user cancel $ours
  partly=$(user stage -d --keep 0s $MNT/d/a $MNT/none /etc/passwd) || is $? 1
  fails 1 '2 of 3 files have failed' user wait $partly
  refused 'at most' user stage -d --keep 31d $MNT/d/b
  has "$(user --json stage $MNT/d/a $MNT/d/b)" '"result":"already".*"result":"done"'

  archive release $MNT/d/b; mv nas away
  DENO_DIR=$PWD/home setpriv --reuid=1234 --regid=1234 --clear-groups \
    nohup program/packaging/launcher.sh archive stage $MNT/d/b & asker=$!
  eventually 'archive requests | grep -q staging'
  # By then the runtime has taken the signal over.
  sleep 1; kill -HUP $asker; is "$(archive requests | grep -c staging)" 1
  kill $asker; wait $asker || is $? 143
  is "$(archive requests | grep -c staging)" 0

  rm -rf nas; mv away nas; archive release -r $MNT/d
  cat >program/example.ts <<'END'
${EXAMPLE.replace('"scoutfs"', '"./dist/mod.ts"')}END
  cat >program/calls.ts <<'END'
import assert from "node:assert/strict";
import { openArchive } from "./dist/mod.ts";
const [top, config] = Deno.args, all = Array.fromAsync, isRoot = Deno.uid() === 0;
await using archive = await openArchive(top, { config });
const found = await all(archive.find(top + "/d", { names: ["[ab]"], offline: false }));
assert.deepEqual(found.map(({ path }) => path).sort(), [top + "/d/a", top + "/d/b"]);
const state = { path: top + "/d/a", size: 3000000, data: "online", safety: "safe" };
assert.deepEqual(await all(archive.status([top + "/d/a"])), [state]);
await assert.rejects(all(archive.status([top + "/none"])), { errno: 2 });
const signal = AbortSignal.abort("no more");
await assert.rejects(all(archive.find(top, {}, { signal })), (e) => e === "no more");
await assert.rejects(archive.stage([top + "/d/a"], { signal }), (e) => e === "no more");
for await (const _ of archive.status([top + "/d"])) break;
const held = (await archive.requests()).filter(({ state }) => state === "done");
assert.deepEqual(held.map(({ uid }) => uid), isRoot ? [0, 1234] : [1234]);
if (isRoot) {
  for (const { id } of held) await archive.cancel(id);
  const released = (await all(archive.release([top]))).filter(({ result }) => result !== "already");
  assert.deepEqual(
    released.map(({ path, result, reason }) => [path.slice(top.length), result, reason]).sort(),
    ["/d/a", "/d/b", "/secret"].map((path) => [path, "done", null]),
  );
} else await assert.rejects(all(archive.release([top])), { errno: 1 });
END
  cat >program/new.ts <<'END'
import { openArchive } from "./dist/mod.ts";
const [top, config] = Deno.args;
await using archive = await openArchive(top, { config });
Deno.writeTextFileSync(top + "/new", "new");
for (const act of [archive.copy, archive.release]) {
  for await (const { result, reason } of act([top + "/new"])) console.log(reason ?? result);
}
END
  chmod a+r program/*.ts; printf '%s\n' $MNT/d/a $MNT/d/b >list
  run="program/bin/deno run -A --no-config --no-lock --node-modules-dir=manual"
  has "$(DENO_DIR=$PWD/home as_user $run program/example.ts list)" '2 of 2 files are online'
  DENO_DIR=$PWD/home as_user $run program/calls.ts $MNT $TOML
  $run program/calls.ts $MNT $TOML
  ln -s d $MNT/link; printf '%s\n' $MNT/d/a $MNT/link >linked
  DENO_DIR=$PWD/home fails 1 '1 of 2 files have failed' as_user $run program/example.ts linked; rm $MNT/link
  # An agent could copy the new file before the program does.
  stop_agent; is "$($run program/new.ts $MNT $TOML | xargs)" 'done done'
  fails 1 'is not' is_online $MNT/new
  down; scoutfs fsck -n $META $DATA`,
);

adminTest(
  "a user's wait and a program's client follow a new mount, and give up on one that stays dead",
  String.raw`. '${WORDS}'
  install_for_users; configure nas; archive init
  cp original $MNT/a; archive release --wait $MNT/a; mv nas away; start_agent
  id=$(user stage --detach $MNT/a); sync -f $MNT
  user wait $id >waited 2>&1 & waiter=$!
  cat >program/client.ts <<'END'
import { openArchive } from "./dist/mod.ts";
const [top, id] = Deno.args, archive = await openArchive(top);
console.log("opened");
await archive.wait(id);
console.log("online:", (await archive.wait((await archive.stage([top + "/a"])).id)).online.files);
END
  chmod a+r program/client.ts
  DENO_DIR=$PWD/home as_user program/bin/deno run -A --no-config --no-lock --node-modules-dir=manual \
    program/client.ts $MNT $id >client & client=$!
  eventually 'grep -q waiting waited && grep -q opened client'
  stop_agent

  # Whoever holds the dead mount keeps its device number taken.
  exec 7<$MNT; old=$(stat -c %d $MNT); kill -9 $(server); eventually "ended $(server) && ! stat -f $MNT"
  $DENO eval "
    import assert from 'node:assert/strict';
    import { AgentRequests } from '$CHECKOUT/archive/host/sockets/request_client.ts';
    let now = 0;
    const requests = new AgentRequests('$MNT', () => now);
    await assert.rejects(requests.list(), /no archive agent/);
    now += 600_001;
    await assert.rejects(requests.list(), /has died, and was not replaced/);"
  up; [ $(stat -c %d $MNT) != $old ]; exec 7<&-
  rm -rf nas; mv away nas; start_agent
  eventually "grep -q 'request $id: done' waited"; wait $waiter
  wait $client; has "$(<client)" 'online:.*1'
  cmp original $MNT/a; stop_agent; down`,
);

adminTest(
  "a user who reaches the volume by other names stages listed links, and sees her project's quota",
  String.raw`. '${WORDS}'
  install_for_users; configure nas; archive init
  mkdir -p $MNT/lab/{raw,inputs} $MNT/other bound; ln -s $MNT/lab link; mount --bind $MNT/lab bound
  for name in link bound; do cp original $MNT/lab/raw/$name; ln -s $PWD/$name/raw/$name link/inputs; done
  archive release -r --wait $MNT; start_agent
  find -L link/inputs -type f >list
  has "$(user stage --files-from list)" '^staged 0 files'
  user wait $(user stage --detach --for 3d --files-from list)
  is_online $MNT/lab/raw/link; is_online $MNT/lab/raw/bound

  scoutfs set-attr-x -p 7 $MNT/lab; scoutfs set-attr-x -p 8 $MNT/other; chgrp 55 $MNT/lab; chmod g+s $MNT/lab
  cp original $MNT/lab/full
  for account in project\ {7,8} group\ {55,56}; do archive quota set --$account --bytes 1M; done
  told=$(user quota bound)
  has "$told" 'project 7 +- +1.00 M.* full: no writing'; has "$told" 'group 55 +- '
  is "$(grep -c 'project 8\|group 56' <<<"$told")" 0
  stop_agent; umount bound; down
`,
);
