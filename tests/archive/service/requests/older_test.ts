/** Today's `wait` through the agent and the server of version 0.3. */

import assert from "node:assert/strict";
import { RemoteArchive } from "../../../../archive/host/client/http_client.ts";
import { adminTest } from "../../../helpers/admin.ts";

Deno.test("the client asks for the state of only those files that the server has not checked", async () => {
  const files = ["checked", "online", "/mnt/offline", "replaced"]
    .map((path, ino) => ({ path, ino, state: "online", isChecked: ino === 0 || undefined }));
  const states = [
    { path: "online", ino: 1, data: "online" },
    { path: "offline", ino: 2, data: "partly offline" },
    { path: "replaced", ino: 9, data: "online" },
  ];
  const asked: string[] = [];
  const answer = (items: object[]) =>
    new Response(`[\n${items.map((item) => JSON.stringify(item)).join(",\n")}\n]`);
  await using server = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    async (call) => {
      if (call.method === "GET") return answer(files);
      const { paths }: { paths: { path: string }[] } = await call.json();
      asked.push(...paths.map(({ path }) => path));
      return answer(
        paths.map(({ path }) => states.find((one) => one.path === path) ?? { path, error: "gone" }),
      );
    },
  );
  Deno.env.set("BEARER_TOKEN", "token");
  const remote = new RemoteArchive(new URL(`http://127.0.0.1:${server.addr.port}`));
  assert.deepEqual(
    await Array.fromAsync(remote.files("1"), ({ missing, isChecked }) => missing ?? isChecked),
    [true, true, "released", undefined],
  );
  assert.deepEqual(asked, ["online", "/mnt/offline", "replaced", "offline"]);
});

// It needs the history of this checkout.
if (Deno.env.get("SCOUTFS_LONG") === "1") {
  adminTest(
    "wait notices a released file through an agent and a server of 0.3",
    String.raw`
  . '${new URL("../../../cli/archive.sh", import.meta.url).pathname}'
  mkdir old; git -C $CHECKOUT archive 49acf4c4 | tar -x -C old
  configure nas; install_for_users; archive init
  mkdir $MNT/in; echo data | tee $MNT/in/{a,b}; archive release -r --wait $MNT
  old="$DENO run -A --no-check old/scoutfs.ts archive"
  $old run -c $TOML --stage-only 2>agent.log & agent=$!
  $old serve -c $TOML --listen 127.0.0.1:0 2>serve.log & server=$!
  eventually 'grep -qs serving agent.log && grep -qs serving serve.log'
  export BEARER_TOKEN=$(archive token root); top=$PWD
  remote() { scoutfs archive "$@" --server $(grep -o 'http:.*' serve.log); }
  here() { (cd $MNT/in; DENO_DIR=$top/home as_user $top/program/packaging/launcher.sh archive "$@"); }
  absolute=$(here stage --detach -r $MNT/in); relative=$(here stage --detach a b)
  waits=("here wait $absolute" "here wait $relative" "remote wait $absolute")
  waits+=("remote wait $(remote stage --detach -r in)")
  for i in 0 1 2 3; do ${"${waits[i]}"} 2>notes; is "$(grep warning notes || true)" ''; done
  fails 1 'not found by their paths.*\(2\)' remote wait $relative
  archive release --force $MNT/in/a
  for i in 0 1 2 3; do fails 1 'a: it has since been released' ${"${waits[i]}"}; done
  kill $server; wait $server; stop_agent; down
`,
  );
}
