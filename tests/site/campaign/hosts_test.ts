/** Which failures of programs the campaign excuses. */

import assert from "node:assert/strict";
import { Hang, type Host } from "../site.ts";
import { Dice } from "./dice.ts";
import { Hosts, Interrupted } from "./hosts.ts";

const host = (name: string) =>
  ({ name, mounted: () => Promise.resolve(), until: () => Promise.resolve() }) as unknown as Host;

/** What the campaign makes of work that fails so, after its own host or the other has gone down. */
async function failureOf(cause: Error, struck: "own" | "other"): Promise<Error> {
  const hosts = new Hosts([host("host1"), host("host2")], new AbortController().signal);
  const failure = await assertFails(hosts.use(new Dice("hosts"), async (own) => {
    const down = hosts.all.filter((one) => (one === own) === (struck === "own"));
    await hosts.strike(down, () => Promise.resolve());
    throw cause;
  }));
  assert.equal(failure.cause, cause);
  return failure;
}

const assertFails = (work: Promise<unknown>): Promise<Error> =>
  work.then(() => assert.fail("it has succeeded"), (e) => e);

Deno.test("a program may fail only on a host that went down under it, and never hang", async () => {
  assert.ok(await failureOf(new Error("killed"), "own") instanceof Interrupted);
  assert.ok(!(await failureOf(new Error("killed"), "other") instanceof Interrupted));
  assert.ok(!(await failureOf(new Hang("no end"), "own") instanceof Interrupted));
});
