/** Asking before standing for election: who consents, who counts as silent, who gives way. */

import assert from "node:assert/strict";
import { Canvass, CANVASS_MS } from "../../../net/quorum/canvass.ts";

const OTHERS = [1, 2];
const NEEDED = 2;

Deno.test("one vote needs nobody's consent", () => {
  assert.equal(new Canvass(0).advise(0, [1], 1), "stand");
});

Deno.test("enough consent is enough at once, one refusal ends it", () => {
  const c = new Canvass(0);
  assert.equal(c.advise(0, OTHERS, NEEDED), "ask");
  assert.equal(c.advise(1, OTHERS, NEEDED), "wait");
  c.answered(1, true);
  assert.equal(c.advise(2, OTHERS, NEEDED), "stand");
  assert.equal(c.open, false);
  assert.equal(c.advise(3, OTHERS, NEEDED), "ask", "consent holds for one question");
  c.answered(1, true);
  c.answered(2, false);
  assert.equal(c.advise(4, OTHERS, NEEDED), "refrain");
});

Deno.test("silence is no consent; who stands or votes without answering gives it", () => {
  const c = new Canvass(0);
  c.advise(0, OTHERS, NEEDED);
  assert.equal(c.advise(CANVASS_MS, OTHERS, NEEDED), "refrain", "we may be cut off");
  for (const slot of OTHERS) c.answered(slot, true);
  c.advise(1_000, OTHERS, NEEDED);
  assert.equal(c.advise(1_000 + CANVASS_MS, OTHERS, NEEDED), "refrain", "nobody is there");
  // Slot 1 speaks but does not answer: it was replaced by a member that knows no questions.
  c.advise(2_000, OTHERS, NEEDED);
  c.heard(1, false);
  assert.equal(c.advise(2_000 + CANVASS_MS, OTHERS, NEEDED), "stand");
  c.advise(3_000, OTHERS, NEEDED);
  c.heard(1, true);
  assert.equal(c.advise(3_000 + CANVASS_MS, OTHERS, NEEDED), "refrain", "there is a leader");
});

Deno.test("who asks too gives way to lower slots; where a leader is, nobody gets consent", () => {
  const c = new Canvass(1);
  assert.equal(c.asked(2, true), false);
  assert.equal(c.asked(2, false), true);
  c.advise(0, [0, 2], NEEDED);
  assert.equal(c.asked(2, false), false, "we go first");
  assert.equal(c.asked(0, false), true);
  assert.equal(c.advise(1, [0, 2], NEEDED), "refrain");
});
