/** An import's source begins to hang at each call of its listing, in virtual time. */

import assert from "node:assert/strict";
import { SourceAwayError } from "../../../archive/base/errors.ts";
import { SILENCE_MS } from "../../../archive/base/liveness.ts";
import { SourceCalls } from "../../../archive/stored/sources/calls.ts";
import { listLocal } from "../../../archive/stored/sources/open.ts";
import { callHere, type SystemCalls } from "../../../fs/sys/system_calls.ts";
import { Site } from "../model/site.ts";

const FILES = ["a", "far/b", "far/c", "near/d"];

/** Lists `root`, whose filesystem at `mount` answers only `most` calls. */
async function list(root: string, mount: string, most: number) {
  const site = new Site(), began = site.now, paths: string[] = [];
  let answered = 0, problems = 0, isEnded = false;
  const hanging: SystemCalls = (name, args) => {
    const [first, second] = args,
      link = typeof first === "string" ? first : `/proc/self/fd/${first}`;
    const at = +first < 0 ? second as string : Deno.readLinkSync(link);
    const isAsked = `${at}/`.startsWith(`${mount}/`) && name !== "close";
    return isAsked && answered++ >= most ? new Promise(() => {}) : callHere(name, args);
  };
  const mounts = () => [{ target: "/", device: "1" }, { target: mount, device: "2" }];
  const calls = new SourceCalls({ calls: hanging, mounts, startTimer: site.startTimer });
  try {
    await using listing = await listLocal(site.env(), [root], {
      volumeDevice: -1,
      idOf: () => null,
      calls,
    });
    for (const dir of ["", "far"]) await listing.digestOf!(dir, () => false, () => {});
    for await (const item of listing.entries()) {
      if ("problem" in item) problems += Number(/no reply/.test(item.problem));
      else if ("location" in item && item.location !== null) paths.push(item.path);
    }
  } catch (e) {
    if (!(e instanceof SourceAwayError)) throw e;
    isEnded = true;
  }
  return { paths: paths.sort(), problems, isEnded, answered, ms: site.now - began };
}

for (const part of ["", "/far"]) {
  const what = part === "" ? "a source" : "a part of a source";
  Deno.test(`${what} hangs at any call of its listing, which then costs one timeout`, async () => {
    using stack = new DisposableStack();
    const root = Deno.realPathSync(Deno.makeTempDirSync({ prefix: "scoutfs-silence-" }));
    stack.defer(() => Deno.removeSync(root, { recursive: true }));
    for (const dir of ["far", "near"]) Deno.mkdirSync(`${root}/${dir}`);
    for (const file of FILES) Deno.writeTextFileSync(`${root}/${file}`, file);
    const whole = await list(root, root + part, Infinity);
    assert.deepEqual([whole.paths, whole.problems], [FILES, 0]);
    assert.ok(whole.answered > 3 * FILES.length, "the listing bypasses `SourceCalls`");
    for (let most = 0; most < whole.answered; most++) {
      const { paths, problems, isEnded, ms } = await list(root, root + part, most);
      assert.deepEqual([isEnded, problems > 0], [part === "", part !== ""], `after ${most} calls`);
      assert.equal(ms, SILENCE_MS);
      if (part !== "") {
        assert.deepEqual(paths.filter((path) => !/^far/.test(path)), ["a", "near/d"]);
      }
    }
  });
}
