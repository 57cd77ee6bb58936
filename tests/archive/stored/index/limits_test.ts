/** More points or packs than the heap can hold are refused in words, with advice that works. */

import assert from "node:assert/strict";

const url = (path: string) => JSON.stringify(new URL(path, import.meta.url).href);

/** Target a seems to have so many further keys. Returns the failure of `call`, in a small heap. */
async function failureOf(count: number, key: string, call: string, mib = 64): Promise<string> {
  const script = `
    import { Rig } from ${url("../../agent/rig.ts")};
    import { POINTS } from ${url("../../../../archive/stored/catalog/documents.ts")};
    import { packKey } from ${url("../../../../archive/stored/pack/manifest.ts")};
    import { drain } from ${url("../../../../archive/upkeep/reclaim/drain.ts")};
    import { restore } from ${url("../../../../archive/transfer/restore/restore.ts")};
    const rig = await Rig.make(["a", "b"]);
    rig.file("f");
    await rig.once();
    const keyOf = (nr) => ${key};
    for (let nr = 2; nr < ${count}; nr++) rig.places.a.objects.set(keyOf(nr), new Uint8Array());
    const archive = await rig.archive();
    await ${call}.then(() => console.log("done"), (e) => console.log(e.message));`;
  const env = { DENO_V8_FLAGS: `--max-old-space-size=${mib},--max-semi-space-size=1` };
  const done = await new Deno.Command(Deno.execPath(), { args: ["eval", script], env }).output();
  assert.ok(done.success, new TextDecoder().decode(done.stderr));
  return new TextDecoder().decode(done.stdout).trim();
}

Deno.test("too many restore points are refused", async () => {
  assert.match(
    await failureOf(20_000, "POINTS.key(nr)", "restore(archive, { paths: ['f'] }, () => {})"),
    /target a has more than \d+ restore points: allow more memory with DENO_V8_FLAGS=/,
  );
});

Deno.test("too many packs are refused, and drained with the heap that is advised", async () => {
  const key = `packKey(nr.toString(16).padStart(8, "0") + "00000000")`;
  const call = `drain(archive, { target: "a", to: ["b"], keep: true, dryRun: true })`;
  const refusal = await failureOf(40_000, key, call);
  const [, mib] = /^target a has more than \d+ packs: .*space-size=(\d+)$/.exec(refusal) ??
    assert.fail(refusal);
  assert.equal(await failureOf(40_000, key, call, +mib), "done");
});
