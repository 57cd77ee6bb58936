/**
 * Each kind of target and source (scenes.ts) falls silent under each command. A command runs twice in
 * virtual time, without and with the silence. It must end as soon, give or take one timeout, send no
 * request after that timeout, and do its work on the files that do not need what is silent.
 * real_test.ts runs the command lines themselves.
 */

import assert from "node:assert/strict";
import { copyFiles, releaseFiles, rescan, stageFiles } from "../../../archive/agent/commands.ts";
import { runOnce } from "../../../archive/agent/run.ts";
import { rethrowIfFatal } from "../../../archive/base/errors.ts";
import { archiveStatus } from "../../../archive/service/status/status.ts";
import { type Archive, openArchive } from "../../../archive/stored/state/home.ts";
import { initArchive } from "../../../archive/stored/state/ownership.ts";
import { currentStamp } from "../../../archive/stored/state/stamp.ts";
import { upgrade } from "../../../archive/stored/state/upgrade.ts";
import { exportPaths } from "../../../archive/transfer/export/export.ts";
import { versionsOf } from "../../../archive/transfer/history/versions.ts";
import { adopt } from "../../../archive/transfer/restore/adopt.ts";
import { restore } from "../../../archive/transfer/restore/restore.ts";
import { drain } from "../../../archive/upkeep/reclaim/drain.ts";
import { reclaim } from "../../../archive/upkeep/reclaim/reclaim.ts";
import { rehearse } from "../../../archive/upkeep/verify/rehearse/rehearse.ts";
import { verify } from "../../../archive/upkeep/verify/verify.ts";
import { ASK_NOTHING, COMMANDS } from "./commands.ts";
import { offlineBlocks } from "../model/disk.ts";
import { type Kind, KINDS, Scene } from "./scenes.ts";

/** Runs the command, and asserts its results. `isSilent` says whether to expect the silence in them. */
type Row = (archive: Archive, scene: Scene, isSilent: boolean) => Promise<unknown>;

const NOW = { wait: false, dryRun: false };
/** A command's own polling can round its time up by this much. */
const POLLS_MS = 2000;
const quiet = () => {};
const nodeOf = (scene: Scene, path: string) => scene.disk.get(scene.ino(path));
const isOnline = (scene: Scene, path: string) => offlineBlocks(nodeOf(scene, path)) === 0;
const isCopied = (scene: Scene, path: string) => currentStamp(nodeOf(scene, path)) !== null;
/** The silent targets, but for tapes: their records answer in place of the drive. */
const unlisted = ({ kind }: Scene, isSilent: boolean) =>
  isSilent ? kind.targets.filter((name) => name !== "lto") : [];
/** The command needs every target, and may fail. */
const needingAll = (run: (archive: Archive) => Promise<unknown>): Row => (archive) =>
  run(archive).catch(rethrowIfFatal);

const ROWS: Record<string, Row> = {
  async status(archive, scene, isSilent) {
    const failing = (await archiveStatus(archive)).targets.filter(({ problem }) => problem);
    assert.deepEqual(failing.map(({ name }) => name), unlisted(scene, isSilent));
    for (const { problem } of failing) assert.match(problem!, /no reply/);
  },
  async copy(archive, scene) {
    await copyFiles(archive, [1], NOW, quiet);
    const parts = scene.kind.mount === "/far" ? ["in/near/1", "in/near/3"] : [];
    for (const path of ["near/new", "both/new", ...parts]) assert.ok(isCopied(scene, path), path);
  },
  async release(archive, scene, isSilent) {
    await releaseFiles(archive, [1], NOW, quiet);
    assert.ok(!isOnline(scene, "near/on"));
    assert.equal(isOnline(scene, "both/on"), unlisted(scene, isSilent).length > 0);
  },
  async stage(archive, scene) {
    await stageFiles(
      archive,
      [1],
      NOW,
      ({ result, path }) => assert.notEqual(result, "failed", path),
    );
    const parts = scene.kind.mount === "/far" ? ["in/near/1", "in/near/3"] : [];
    for (const path of ["near/off", "both/off", ...parts]) assert.ok(isOnline(scene, path), path);
  },
  async run(archive, scene) {
    await runOnce(archive);
    assert.ok(isCopied(scene, "near/new") && isCopied(scene, "both/new"));
    if (scene.kind.mount === "/far") assert.ok(isCopied(scene, "in/near/5"), "in/near/5");
  },
  async restore(archive, scene) {
    await restore(archive, { paths: ["near/off"], to: "back" }, quiet);
    assert.ok([...scene.disk.tree().keys()].some((path) => path.startsWith("back")));
  },
  async export(archive) {
    const request = { paths: ["near", "both"], to: () => Promise.resolve() };
    assert.ok((await exportPaths(archive, request, quiet)).bytes > 130_000);
  },
  async versions(archive) {
    assert.equal((await versionsOf(archive, "near/off")).length, 1);
  },
  async verify(archive) {
    const results: string[] = [];
    await verify(archive, NOW, ({ target, result }) => results.push(`${target} ${result}`));
    assert.ok(results.includes("a good"), `${results}`);
  },
  async rehearse(archive) {
    for (const name of archive.targets.keys()) {
      const request = { files: 10, bytes: 2 ** 20, loads: 1, thaw: false };
      const found = await rehearse(archive, name, request).catch(rethrowIfFatal);
      if (name === "a") assert.deepEqual("failures" in found && found.failures, []);
    }
  },
  async import(archive, scene, isSilent) {
    const { mount } = scene.kind;
    if (mount === "" && isSilent) return await assert.rejects(scene.import(archive), /no reply/);
    const problems = await scene.import(archive);
    assert.equal(problems.length, Number(isSilent && mount === "/far"), `${problems}`);
    for (const problem of problems) assert.match(problem, /far.* no reply/);
    assert.ok(scene.disk.tree().has("in/far/1"));
  },
  rescan: (archive) => rescan(archive, NOW, quiet),
  reclaim: needingAll((archive) => reclaim(archive, {})),
  drain: needingAll((archive) =>
    drain(archive, { target: [...archive.targets.keys()][0], to: ["a"], keep: true })
  ),
  upgrade: needingAll(upgrade),
  async init(archive, scene, isSilent) {
    if (unlisted(scene, isSilent).length === 0) await initArchive(archive);
    else await assert.rejects(initArchive(archive), { message: "target q: no reply for 20 s" });
  },
  adopt: needingAll(adopt),
};

/** These read a target as `versions` and `export` do, and need a real mount or command line. */
const ONLY_REAL = ["find", "mount", "recover-config", "compare", "report"];

Deno.test("each command has a row", () => {
  assert.deepEqual(
    [...Object.keys(ROWS), ...ONLY_REAL, ...ASK_NOTHING].sort(),
    COMMANDS.toSorted(),
  );
});

async function tookMs(kind: Kind, row: Row, isSilent: boolean): Promise<number> {
  await using scene = await Scene.of(kind);
  const objects = () => Object.values(scene.places).flatMap(({ objects }) => [...objects.keys()]);
  /** The number of requests at the command's first step after its timeout. */
  let requests: number | undefined;
  const began = scene.now, before = objects();
  const step = () => void (scene.now - began >= kind.timeoutMs && (requests ??= scene.requests));
  const env = scene.env({ step }), archive = await openArchive(env);
  scene.isSilent = isSilent;
  await row(archive, scene, isSilent);
  assert.equal(scene.requests, requests ?? scene.requests, "it is asked after its timeout");
  assert.equal(env.monitor.failures.badCopy, 0, "silence is taken for damage");
  assert.deepEqual(before.filter((key) => !objects().includes(key)), []);
  return scene.now - began;
}

for (const [what, kind] of Object.entries(KINDS)) {
  Deno.test(`${what} falls silent, and each command goes on without it`, async (t) => {
    for (const [name, row] of Object.entries(ROWS)) {
      await t.step(name, async () => {
        const usual = await tookMs(kind, row, false), silent = await tookMs(kind, row, true);
        assert.ok(silent <= usual + kind.timeoutMs + POLLS_MS, `${silent} ms instead of ${usual}`);
      });
    }
  });
}
