/** What `resultsInFlight` gives its caller when something fails. */

import assert from "node:assert/strict";
import { resultsInFlight } from "../../../archive/base/in_flight.ts";

async function* upTo(last: number, failure?: Error) {
  for (let n = 1; n <= last; n++) yield n;
  if (failure) throw failure;
}

async function resultsBefore(failure: Error, results: AsyncIterable<number>): Promise<number[]> {
  const given: number[] = [];
  await assert.rejects(async () => {
    for await (const n of results) given.push(n);
  }, failure);
  return given;
}

Deno.test("work that is under way is handed over before a failure of the items", async () => {
  const failure = new Error("no more items");
  const results = resultsInFlight(4, upTo(6, failure), (n) => Promise.resolve(n));
  assert.deepEqual(await resultsBefore(failure, results), [1, 2, 3, 4, 5, 6]);
});

Deno.test("a failure of the work is thrown at its turn", async () => {
  const failure = new Error("the third fails");
  const work = (n: number) => n === 3 ? Promise.reject(failure) : Promise.resolve(n);
  assert.deepEqual(await resultsBefore(failure, resultsInFlight(4, upTo(6), work)), [1, 2]);
});
