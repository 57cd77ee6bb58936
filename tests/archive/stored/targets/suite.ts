/** What every kind of target must do. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { DamageError } from "../../../../archive/base/errors.ts";
import {
  type ReadOptions,
  type RemovableTarget,
  sourceOf,
  type Target,
} from "../../../../archive/base/target.ts";

const MIB = 1 << 20;
export const LARGE = randomBytes(33 * MIB + 5);
export const SMALL = LARGE.subarray(0, 5000);

export async function assertReads(
  target: Target,
  key: string,
  bytes: Uint8Array,
  options?: ReadOptions,
): Promise<void> {
  const chunks = await Array.fromAsync(target.read(key, options), async (chunk) => {
    assert.ok(chunk.length <= 4 * MIB);
    await new Promise((resolve) => setTimeout(resolve)); // Reading ahead must leave it alone.
    return Buffer.from(chunk);
  });
  assert.ok(Buffer.concat(chunks).equals(bytes), `${key} ${JSON.stringify(options)}`);
}

export const keysOf = (target: Target, prefix = "") => Array.fromAsync(target.list(prefix));

const STEPS: Record<string, (target: Target) => Promise<void>> = {
  async "preparing leaves nothing, and can be repeated"(target) {
    await target.prepare();
    await target.prepare();
    assert.deepEqual(await keysOf(target), []);
  },
  async "objects of all sizes come back, and are never overwritten"(target) {
    for (const size of [0, 1, 4096, 8 * MIB, 16 * MIB, LARGE.length]) {
      const key = `packs/a/${size}.tar`, bytes = LARGE.subarray(0, size);
      await target.store(key, sourceOf(bytes));
      await assert.rejects(target.store(key, sourceOf(new Uint8Array(size))), { kind: "exists" });
      assert.equal(await target.sizeOf(key), size);
      for (const uncached of [false, true]) await assertReads(target, key, bytes, { uncached });
    }
  },
  async "ranges end with the object"(target) {
    const end = LARGE.length;
    for (
      const [offset, length] of [
        [0, 1],
        [9, 0],
        [4095, 2],
        [513, 9 * MIB],
        [end - 3, 9],
        [end, 1],
        [2 * end, 1],
      ]
    ) {
      for (const uncached of [false, true]) {
        const options = { range: { offset, length }, uncached };
        await assertReads(
          target,
          `packs/a/${end}.tar`,
          LARGE.subarray(offset, offset + length),
          options,
        );
      }
    }
    await assertReads(target, "packs/a/0.tar", new Uint8Array(0), {
      range: { offset: 0, length: 9 },
    });
  },
  async "of two that store one key, one succeeds"(target) {
    const both = [SMALL, SMALL.subarray(1)];
    const results = await Promise.allSettled(both.map((b) => target.store("race", sourceOf(b))));
    const stored = both.filter((_, i) => results[i].status === "fulfilled");
    assert.equal(stored.length, 1);
    await assertReads(target, "race", stored[0]);
  },
  async "a source's failure passes through and leaves no object"(target) {
    const failure = new Error("no source");
    const read = (_: Uint8Array, at: number) =>
      at > 0 ? Promise.reject(failure) : Promise.resolve();
    await assert.rejects(target.store("half", { size: LARGE.length, read }), (e) => e === failure);
    await assert.rejects(target.sizeOf("half"), { kind: "missing" });
    await assert.rejects(assertReads(target, "half", SMALL), { kind: "missing" });
  },
  async "lists are sorted, for any prefix"(target) {
    const keys = ["l/a-1", "l/a.1", "l/a/1", "l/a/b/1", "l/a0", "l/b"];
    for (const key of keys.toReversed()) await target.store(key, sourceOf(SMALL));
    for (const prefix of ["l", "l/", "l/a", "l/a/", "l/a/b/1", "none/"]) {
      assert.deepEqual(await keysOf(target, prefix), keys.filter((key) => key.startsWith(prefix)));
      for (const after of ["l/a.1", "l/a/2", "l/b"]) {
        const later = keys.filter((key) => key.startsWith(prefix) && key > after);
        assert.deepEqual(await Array.fromAsync(target.list(prefix, after)), later);
      }
    }
  },
  async "what is removed is gone, and nothing else"(target) {
    for (const key of ["l/b", "packs/a/1.tar"]) {
      for (const _ of [1, 2]) await (target as RemovableTarget).remove(key);
      await assert.rejects(target.sizeOf(key), { kind: "missing" });
      assert.deepEqual(await keysOf(target, key), []);
    }
    await assertReads(target, "l/a0", SMALL);
    await assertReads(target, "packs/a/4096.tar", LARGE.subarray(0, 4096));
  },
  async "no key leads outside"(target) {
    for (const key of ["../a", "l/../../a", "/a", ""]) {
      await assert.rejects(target.store(key, sourceOf(SMALL)), DamageError);
      await assert.rejects(assertReads(target, key, SMALL), DamageError);
    }
  },
};

interface Steps {
  step(name: string, run: () => Promise<void>): Promise<unknown>;
}

export async function targetSuite(t: Steps, target: Target): Promise<void> {
  for (const [name, step] of Object.entries(STEPS)) await t.step(name, () => step(target));
}
