/** The library of a running mount as its users get it: the example of docs/library.md. */

import assert from "node:assert/strict";
import { mountTest, run } from "../helpers/volume.ts";

mountTest("the library's example runs with the permissions that it names", {}, async (v) => {
  const root = new URL("../../", import.meta.url).pathname;
  const example = /```ts\n([^]*?)```/.exec(Deno.readTextFileSync(`${root}docs/library.md`))![1];
  await Deno.writeTextFile(`${v.dir}/example.ts`, example.replace("./mod.ts", `${root}mod.ts`));
  await v.mount();
  await v.sh("seq 2000 > a; echo b > b");
  const args = ["run", "-q", "-c", `${root}deno.json`, "--allow-ffi", `${v.dir}/example.ts`, v.mnt];
  assert.deepEqual(await run(Deno.execPath(), args, { env: { NO_COLOR: "1" } }), {
    code: 0,
    out: "offline blocks: 3\noffline blocks: 1\ntagged: 2\n",
    err: "",
  });
  await v.sh("seq 2000 | timeout 60 cmp - a");
});
