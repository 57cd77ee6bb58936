/**
 * Today's program on the archives of formats 2 and 3 that 5cb9a8d left (tests/golden/README.md).
 * `SCOUTFS_LONG=1` also reclaims them, and restores them from their targets alone.
 */

import assert from "node:assert/strict";
import { basename } from "node:path";
import { goldenTest } from "../../helpers/golden.ts";
import { sleep, system } from "../../helpers/installation.ts";
import { whyNoExt4 } from "../../helpers/needs.ts";
import { listTree } from "../../helpers/tree_listing.ts";
import { whyNoMounts } from "../../helpers/volume.ts";
import {
  assertContents,
  assertVerifies,
  FORMAT_2,
  FORMAT_3,
  load,
  restorePoints,
} from "./checks.ts";
import { type Facts, GoldenSite } from "./site.ts";
import { IMPORTS, OBJECTS, SOURCES, StoredSources } from "./stored_sources.ts";

const IS_LONG = Deno.env.get("SCOUTFS_LONG") === "1";

async function mounted(site: GoldenSite, name: string): Promise<Facts> {
  const facts = await load(site, name);
  await site.changeAddress();
  await site.mountVolume();
  return facts;
}

/** The large file is offline, and its newest version has slices of earlier members. */
async function assertSharesChunks(site: GoldenSite, format: number): Promise<void> {
  const path = `${site.mnt}/big/film`;
  const names = (await site.scoutfs("list-hidden-xattrs", path)).out.trim().split("\n");
  const values = await Promise.all(
    names.map((name) => system("getfattr", "--only-values", "-n", name, path)),
  );
  assert.match(values.join("\n"), new RegExp(`^${format} .* within `, "m"));
  assert.equal((await site.archive("status", path)).objects<{ data: string }>()[0].data, "offline");
}

/** The versions that the first days wrote go, except for the chunks that the last one shares. */
async function assertReclaims(site: GoldenSite, facts: Facts): Promise<void> {
  await Deno.remove(`${site.mnt}/then`, { recursive: true });
  await site.archive("release", "-r", `${site.mnt}/big`);
  site.configure(facts.config, "1s", "1s");
  await site.archive("run", "--once");
  for (const _ of [1, 2]) {
    await sleep(1100);
    await site.archive("reclaim", "--trust-clock", "--shorten-keep");
  }
  await assertContents(site, facts, []);
}

goldenTest(`${FORMAT_2}: it verifies, and stages a file that shares chunks`, async () => {
  await using site = new GoldenSite();
  const facts = await mounted(site, FORMAT_2), earlier = facts.points.slice(0, IS_LONG ? 2 : 0);
  const label = Deno.readTextFileSync(`${site.dir}/targets/a/labels/0000000001`);
  assert.match(label, /"format":2\b/);
  await assertSharesChunks(site, 2);
  await assertVerifies(site);
  await restorePoints(site, earlier);
  await assertContents(site, facts, earlier);
  if (IS_LONG) await assertReclaims(site, facts);
}, whyNoMounts());

async function assertPins(site: GoldenSite): Promise<void> {
  const pins = (await site.archive("pin", "--list")).objects<{ path: string; until: unknown }>();
  assert.deepEqual(pins.map(({ path, until }) => [path.replace(site.mnt, ""), until]).sort(), [
    ["/data", null],
    ["/papers/report", Date.UTC(2124, 0)],
  ]);
}

async function assertQuotas(site: GoldenSite): Promise<void> {
  const quotas = (await site.archive("quota")).objects<Record<string, unknown>>();
  assert.deepEqual(
    quotas.slice(0, -1).map(({ kind, id, limits, used }) => [kind, id, limits, used]),
    [
      ["user", "1234", { files: null, bytes: 1000 }, { files: 1, bytes: 5000 }],
      ["group", "5678", { files: 10, bytes: null }, { files: 1, bytes: 5000 }],
      ["project", "7", { files: 20, bytes: 1000000 }, { files: 0, bytes: 0 }],
    ],
  );
  const write = ["sh", "-c", `echo more | cat >>${site.mnt}/papers/notes`];
  const asOwner = ["--reuid=1234", "--regid=5678", "--clear-groups"];
  await Deno.chmod(site.dir, 0o755);
  await assert.rejects(system("setpriv", ...asOwner, ...write), /Disk quota exceeded/);
}

async function neededFor(site: GoldenSite): Promise<Record<string, unknown>> {
  const [{ imports }] = (await site.tryArchive("status"))
    .objects<{ imports: { path: string; neededFor: string; uncopied: { files: number } }[] }>();
  return Object.fromEntries(
    imports.map((one) => [basename(one.path), [one.neededFor, one.uncopied.files]]),
  );
}

/** The interrupted one is resumed, and all files go from their sources through the archive. */
async function assertImportsEnd(site: GoldenSite): Promise<void> {
  const old = `${site.mnt}/old`;
  assert.deepEqual(await neededFor(site), {
    tree: ["uncopied", 2],
    tar: ["uncopied", 3],
    bucket: ["unfinished", 3],
  });
  await using _sources = await StoredSources.of(site.dir);
  const resume = () => site.archive("import", ...IMPORTS.bucket, `${old}/bucket`);
  // The old version has left the files of a private bucket open to all. The changelog has the step.
  await assert.rejects(resume, /lets in more people.*close it/);
  await Deno.chmod(`${old}/bucket`, 0o700);
  await resume();
  await site.archive("copy", "-r", old);
  await site.archive("stage", "-r", old);
  const source = await listTree(`${SOURCES}/tree`);
  assert.deepEqual(await listTree(`${old}/tree`), source);
  // A tar file has whole seconds, so only the contents are compared.
  await system("diff", "-r", `${SOURCES}/tree`, `${old}/tar`);
  for (const key of OBJECTS) assert.equal(await Deno.readTextFile(`${old}/bucket/${key}`), key);
}

goldenTest(`${FORMAT_3}: it has its encoded copies, pins, quotas and imports`, async () => {
  await using site = new GoldenSite();
  const facts = await mounted(site, FORMAT_3), earlier = facts.points.slice(0, IS_LONG ? 2 : 1);
  await assertSharesChunks(site, 3);
  await assertPins(site);
  await assertQuotas(site);
  await assertImportsEnd(site);
  await assertVerifies(site);
  await restorePoints(site, earlier);
  await assertContents(site, facts, earlier);
  if (IS_LONG) await assertReclaims(site, facts);
}, whyNoMounts() ?? whyNoExt4());

for (const name of IS_LONG ? [FORMAT_2, FORMAT_3] : []) {
  goldenTest(`${name}: its targets alone fill a new volume`, async () => {
    await using site = new GoldenSite();
    const facts = await load(site, name);
    await site.makeVolume("256M");
    await site.mountVolume();
    for (const target of name === FORMAT_3 ? ["lto", "sealed_lto"] : []) {
      await Deno.remove(`${site.dir}/targets/${target}.db`);
      await site.archive("tape", "rebuild", "--target", target);
    }
    await site.archive("restore", "--all", "--at", facts.points.at(-1)!.at);
    await site.archive("adopt");
    await assertContents(site, facts, []);
  }, whyNoMounts());
}
