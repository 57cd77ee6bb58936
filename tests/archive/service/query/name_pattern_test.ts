/** `find --name` selects what GNU's `find -name` selects. */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { nameMatcher } from "../../../../archive/base/policy/name_pattern.ts";
import { sampleOr } from "../../../helpers/long.ts";
import { Place } from "../../transfer/export/place.ts";

const CHARS = [..."abZ1.-$!^]([{,+|\\*? "];
const PARTS = [
  ...CHARS,
  ..."**??[[]]",
  "[a-c]",
  "[!a]",
  "[]-]",
  "[[:alpha:]]",
  "[![:punct:]1]",
  "[\\]]",
];
async function textsOf(parts: string[], maxLength: number, numRuns: number): Promise<string[]> {
  const lists = fc.array(fc.constantFrom(...parts), { minLength: 1, maxLength });
  return [...new Set((await fc.sample(lists, { seed: 1, numRuns })).map((all) => all.join("")))];
}

Deno.test("random patterns match the same names", async () => {
  using place = new Place();
  const names = (await textsOf(CHARS, 3, 3000)).filter((name) => !/^\.\.?$/.test(name));
  Deno.mkdirSync(`${place.dir}/d`);
  for (const name of names) Deno.writeTextFileSync(`${place.dir}/d/${name}`, "");
  const patterns = await textsOf(PARTS, 5, sampleOr(1000, 10_000));
  const tests = patterns.flatMap((
    pattern,
    nr,
  ) => [",", "-name", pattern, "-printf", `${nr}/%f\\n`]);
  const theirs = new Set(
    place.sh('find d -mindepth 1 -true "$@"', ...tests).split("\n").slice(0, -1),
  );
  const ours = new Set(
    patterns.flatMap((pattern, nr) =>
      names.filter(nameMatcher(pattern)).map((name) => `${nr}/${name}`)
    ),
  );
  assert.ok(theirs.size > names.length);
  const differences = [...ours.symmetricDifference(theirs)];
  assert.deepEqual(
    differences.slice(0, 20).map((one) => `${patterns[parseInt(one)]} ${one} ${ours.has(one)}`),
    [],
  );
});

Deno.test("a character is one of Unicode, and many stars cost little", () => {
  assert.ok(nameMatcher("[é-ë]?[[:upper:]]")("ê😀Ä"));
  assert.ok(!nameMatcher(`${"*a".repeat(100)}b`)("a".repeat(255)));
});
