/** What a cluster key costs for each message, at both ends together: `deno run -A tests/bench/keys.ts`. */

import assert from "node:assert/strict";
import { cpuUsage } from "node:process";
import { Records } from "../../net/keys/records.ts";

const COUNT = 300_000;

for (const [name, bytes] of [["LOCK", 80], ["COMMIT_LOG_TREES", 504]] as const) {
  const key = new Uint8Array(32), message = new Uint8Array(bytes);
  const sender = new Records(key), receiver = new Records(key);
  let delivered = 0;
  const deliver = () => delivered++, send = (record: Uint8Array) => receiver.open(record, deliver);
  const before = cpuUsage();
  for (let i = 0; i < COUNT; i++) sender.seal(message, send);
  const { user, system } = cpuUsage(before);
  assert.equal(delivered, COUNT);
  console.log(`${name}, ${bytes} bytes: ${((user + system) / COUNT).toFixed(1)} µs of processor`);
}
