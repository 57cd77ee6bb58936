/**
 * The targets' suite with the wrappers. Each wrapper runs on one kind of target, and with
 * `SCOUTFS_ENCODINGS=all` on every kind.
 */

import * as v from "valibot";
import type { Target } from "../../../../../archive/base/target.ts";
import { DIRECTORY, type EncodingSettings, S3 } from "../../../../../archive/base/policy/schema.ts";
import { openTarget } from "../../../../../archive/stored/targets/open.ts";
import { FaultyS3 } from "../../../../helpers/faulty_s3.ts";
import { Site } from "../../../model/site.ts";
import { TapeSite } from "../tape/site.ts";
import { LARGE, targetSuite } from "../suite.ts";
import { DIR, ENCODINGS, halfRandom, MIB, wrapped } from "./fixtures.ts";

// Both kinds of frames, also within one range.
LARGE.set(halfRandom(6 * MIB), 3 * MIB + 100);

const surroundings = () => ({ ...new Site().env(), runtimeDir: "/nonexistent" });

type Run = (target: Target) => Promise<void>;
const KINDS: Record<string, (settings: EncodingSettings, run: Run) => Promise<void>> = {
  async tape(settings, run) {
    await using site = new TapeSite({ capacity: 40 * MIB, drives: 2 });
    await site.admin((admin) => admin.label([], false));
    await run(wrapped(site.target(), settings, site.env()));
  },
  async S3(settings, run) {
    await using server = new FaultyS3();
    const given = { s3: `${server.endpoint}/vault`, credentials_command: "echo KEYID:SECRET" };
    using target = openTarget("t", v.parse(S3, { ...given, ...settings }), surroundings());
    await run(target);
  },
  async directory(settings, run) {
    const directory = `${DIR}/${crypto.randomUUID()}`;
    using target = openTarget("t", v.parse(DIRECTORY, { directory, ...settings }), surroundings());
    await run(target);
    await Deno.remove(directory, { recursive: true });
  },
};

for (const [i, [encoding, settings]] of Object.entries(ENCODINGS).entries()) {
  for (const [k, [kind, withTarget]] of Object.entries(KINDS).entries()) {
    if (i !== k && Deno.env.get("SCOUTFS_ENCODINGS") !== "all") continue;
    Deno.test(`${kind}, ${encoding}`, (t) => withTarget(settings, (to) => targetSuite(t, to)));
  }
}
