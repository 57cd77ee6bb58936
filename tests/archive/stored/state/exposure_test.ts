/** Compares `exposureOf` with trying every user of a small site, in every set of groups. */

import assert from "node:assert/strict";
import { exposureOf, type Line } from "../../../../archive/stored/state/exposure.ts";
import { mayRead, maySearch, type Rights } from "../../../../archive/stored/state/rights.ts";
import * as A from "../../../../format/acl.ts";

const IDS = [0, 1, 2, 3];
const USERS = [1, 2, 3, 9].flatMap((uid) =>
  Array.from({ length: 16 }, (_, bits) => ({ uid, gids: IDS.filter((gid) => bits >> gid & 1) }))
);

function* directories(): Generator<Rights, never> {
  let state = 1;
  const pick = <T>(from: readonly T[]) => from[(state = state * 48271 % 0x7fffffff) % from.length];
  const perm = () => pick([0, 0, 1, 4, 5, 5, 5]);
  for (;;) {
    const [group, others] = [perm(), perm()];
    const acl = pick([true, false, false]) && A.encodeAcl([
      { tag: A.ACL_USER_OBJ, perm: 7, id: -1 },
      { tag: A.ACL_USER, perm: perm(), id: pick(IDS) },
      { tag: A.ACL_GROUP_OBJ, perm: perm(), id: -1 },
      { tag: A.ACL_GROUP, perm: perm(), id: pick(IDS) },
      { tag: A.ACL_MASK, perm: group, id: -1 },
      { tag: A.ACL_OTHER, perm: others, id: -1 },
    ]);
    const mode = 0o40700 | group << 3 | others;
    yield { mode, uid: pick(IDS), gid: pick(IDS), acl: acl ? acl.toHex() : "" };
  }
}

const isExposed = (source: Line, destination: Line): boolean =>
  USERS.some((user) =>
    user.uid !== source.at(-1)!.uid && [maySearch, mayRead].some((mayUse) => {
      const passes = (line: Line) =>
        line.slice(0, -1).every((dir) => maySearch(user, dir)) && mayUse(user, line.at(-1)!);
      return passes(destination) && !passes(source);
    })
  );

Deno.test("between two directories, exactly the exposures are found", () => {
  const all = directories();
  let safe = 0;
  for (let i = 0; i < 3000; i++) {
    const [source, destination] = [[all.next().value], [all.next().value]];
    const isFound = exposureOf(source, destination) !== null;
    assert.equal(isFound, isExposed(source, destination), JSON.stringify([source, destination]));
    assert.equal(exposureOf(source, source), null);
    if (!isFound) safe++;
  }
  assert.ok(safe > 300 && safe < 2700, `${safe}`);
});

Deno.test("with ancestors, no exposure is missed", () => {
  const all = directories(),
    line = (length: number) => Array.from({ length }, () => all.next().value);
  let safe = 0;
  for (let i = 0; i < 3000; i++) {
    const source = line(1 + i % 2), destination = line(1 + i % 3);
    if (exposureOf(source, destination) !== null) continue;
    assert.ok(!isExposed(source, destination), JSON.stringify([source, destination]));
    safe++;
  }
  assert.ok(safe > 300, `${safe}`);
});
