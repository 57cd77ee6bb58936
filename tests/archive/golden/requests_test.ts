/** Today's program on the archive that version 0.3 left (tests/golden/README.md), an hour later. */

import assert from "node:assert/strict";
import { goldenTest } from "../../helpers/golden.ts";
import { whyNoExt4 } from "../../helpers/needs.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import { assertContents, assertVerifies, load, restorePoints } from "./checks.ts";
import { type Facts, GoldenSite, wlcg } from "./site.ts";
import { IMPORTS, StoredSources } from "./stored_sources.ts";

const NAME = "49acf4c4-requests";

type Row = Record<string, string>;

async function assertRequests(site: GoldenSite, url: string, { named = {} }: Facts) {
  const call = (path: string, body?: object) => wlcg(url, named.token, path, body);
  const filesOf = async (id: string): Promise<Row[]> => (await call(`stage/${id}`)).body.files;
  const held = async () =>
    (await site.tryArchive("release", "-rn", `${site.mnt}/asked`)).objects<Row>()
      .filter(({ result }) => result === "excluded").map(({ path }) => path.split("/").at(-1));
  assert.deepEqual((await site.archive("requests")).objects<Row>().map((r) => [r.id, r.state]), [
    [named.done, "done"],
    [named.expired, "expired"],
    [named.ended, "expired"],
    [named.cancelled, "cancelled"],
    [named.queued, "queued"],
  ]);
  assert.equal((await wlcg(url, named.revoked, `stage/${named.done}`)).status, 401);
  assert.deepEqual((await filesOf(named.done)).map(({ path, state }) => `${path} ${state}`), [
    "/asked/held COMPLETED",
    "/asked/let-go COMPLETED",
    "/asked/missing FAILED",
  ]);
  assert.deepEqual(await held(), ["held"]);
  assert.equal((await call(`release/${named.done}`, { paths: ["/asked/held"] })).status, 200);
  await site.archive("run", "--once");
  assert.deepEqual(await held(), ["queued"]);
  // Version 0.3 has charged four of the five files of the user's allowance.
  const { requestId } = (await call("stage", { files: [{ path: "/asked/cancelled" }] })).body;
  await site.tryArchive("run", "--once");
  assert.match((await filesOf(requestId))[0].error, /stage_per_day/);
}

goldenTest(`${NAME}: its requests, holds, tokens and configurations are in force`, async () => {
  await using site = new GoldenSite();
  const facts = await load(site, NAME), earlier = facts.points.slice(0, 1);
  const now = Date.parse(facts.points.at(-1)!.at) + 3_600_000;
  site.preload = new URL("stored_clock.ts", import.meta.url).pathname;
  site.env.SCOUTFS_CLOCK_BEHIND_MS = `${Date.now() - now}`;
  const [{ number, text }] = (await site.archive("recover-config")).objects<Row>();
  assert.match(`${number} ${text}`, /^3 .*stage_per_day = "40 KiB"/s);
  await site.changeAddress();
  await site.mountVolume();
  await using _sources = await StoredSources.of(site.dir);
  await site.withServer((url) => assertRequests(site, url, facts));
  await site.archive("import", ...IMPORTS.tree, `${site.mnt}/old/tree`);
  await assertVerifies(site);
  await restorePoints(site, earlier);
  await assertContents(site, facts, earlier);
}, whyNoMounts() ?? whyNoExt4());
