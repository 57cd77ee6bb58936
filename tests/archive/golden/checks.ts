/** Loading the archives of tests/golden/archives, and comparing what they give back with their facts. */

import assert from "node:assert/strict";
import { system } from "../../helpers/installation.ts";
import { listTree } from "../../helpers/tree_listing.ts";
import { type Facts, factsOf, type GoldenSite, type RestorePoint } from "./site.ts";

export const DIRECTORIES = "af7330d-directories", MEDIA = "af7330d-media";
export const FORMAT_2 = "5cb9a8d-format2", FORMAT_3 = "5cb9a8d-format3";
const FOR_EVER = "100000d";

export const keptOf = ({ points }: Facts) => points.filter(({ fate }) => fate === "kept");

export async function load(site: GoldenSite, name: string): Promise<Facts> {
  const facts = factsOf(name);
  await site.load(name);
  site.configure(facts.config, FOR_EVER, "1s");
  if (name === MEDIA || name === FORMAT_3) site.useTapes();
  return facts;
}

/** Each goes to `then/TIME`, with the modes that it had, although some were closed later. */
export async function restorePoints(
  site: GoldenSite,
  points: readonly RestorePoint[],
): Promise<void> {
  for (const { at } of points) {
    const to = `${site.mnt}/then/${at}`;
    await site.archive("restore", "--all", "--at", at, "--old-permissions", "--to", to);
  }
}

/**
 * The root must be the last point, and `then` must have those that `restorePoints` was given. Imports
 * lie below `old`, and are not compared.
 */
export async function assertContents(
  site: GoldenSite,
  facts: Facts,
  points: readonly RestorePoint[],
) {
  const trees = [
    { root: site.mnt, tree: facts.points.at(-1)!.tree },
    ...points.map(({ at, tree }) => ({ root: `${site.mnt}/then/${at}`, tree })),
  ];
  // Thaws are ordered ahead, so that the readers need not wait for the agent's next poll.
  const cold = trees.filter(({ tree }) => "cold" in tree).map(({ root }) => `${root}/cold`);
  if (cold.length > 0) await site.archive("stage", "-r", ...cold);
  await site.withAgent(() =>
    Promise.all(trees.map(async ({ root, tree }) => {
      assert.deepEqual(await listTree(root, { skip: [".archive", "then", "old"] }), tree, root);
    }))
  );
  // Start no program during the reads: without /proc/PID/syscall, an old kernel's mount cannot
  // protect a read from a fork (fs/fuse/forks.ts).
  for (const { root, tree } of trees) {
    const report = Object.keys(tree).find((path) => path.endsWith("/report"))!;
    const colour = ["--only-values", "-n", "user.colour", `${root}/${report}`];
    assert.equal(await system("getfattr", ...colour), "blue");
  }
}

export async function assertVerifies(site: GoldenSite): Promise<void> {
  const findings = (await site.archive("verify")).objects<{ result?: string }>();
  assert.deepEqual(new Set(findings.flatMap(({ result }) => result ?? [])), new Set(["good"]));
}
