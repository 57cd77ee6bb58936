/** What the buffers of a burst of waiting requests leave behind. */

import assert from "node:assert/strict";
import { BufferPool } from "../../../fs/fuse/buffer_pool.ts";

const MIB = 1 << 20;

Deno.test("idle buffers of all kinds keep 64 MiB of pages together, and are used again", () => {
  const pool = new BufferPool(), burst = Array(48).keys().toArray();
  const inputs = burst.map(() => pool.takeInput()), data = burst.map(() => pool.takeData(MIB - 1));
  const all = [...inputs.map((input) => input.bytes), ...data];
  for (const bytes of all) bytes.fill(1);
  for (const input of inputs) pool.giveInput(input);
  for (const bytes of data) pool.giveData(bytes);
  // A page that went back to the system reads as zeros.
  assert.equal(all.filter((bytes) => bytes[0] === 1 || bytes.at(-1) === 1).length, 63);
  assert.equal(new Set([...data, ...burst.map(() => pool.takeData(MIB))]).size, burst.length);
  assert.equal(new Set([...inputs, ...burst.map(() => pool.takeInput())]).size, burst.length);
});
