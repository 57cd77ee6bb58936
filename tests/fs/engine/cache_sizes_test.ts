/** The mount option cache_size: its values, its default, its parts. */

import assert from "node:assert/strict";
import { cacheSizes, defaultCacheBytes } from "../../../fs/engine/cache_sizes.ts";
import { parseMountOptions } from "../../../fs/engine/options.ts";
import { usableMemory } from "../../../fs/sys/host_memory.ts";

const MIB = 2 ** 20, GIB = 2 ** 30;

Deno.test("cache_size takes sizes within its range", () => {
  const sizes = { "128M": 128 * MIB, "1.5g": 1.5 * GIB, "256GiB": 256 * GIB, "1073741824": GIB };
  for (const [text, bytes] of Object.entries(sizes)) {
    assert.equal(parseMountOptions(`cache_size=${text}`).cacheBytes, bytes);
  }
  for (const rest of ["", "=", "=512", "=127M", "=257G", "=-1G", "=1Gx", "=10%"]) {
    assert.throws(() => parseMountOptions(`cache_size${rest}`), /cache_size.*128M to 256G/);
  }
});

Deno.test("the caches stay within cache_size, and none is too small to work", () => {
  for (let total = 128 * MIB; total <= 256 * GIB; total = Math.floor(total * 1.1)) {
    const { dirtyItemBytes, serverCacheBytes, ...others } = cacheSizes(total);
    const sum = Object.values(others).reduce((a, b) => a + b, serverCacheBytes);
    assert.ok(sum <= total && sum > total * 0.7, `${sum} of ${total}`);
    assert.ok(Math.min(...Object.values(others)) >= 20 * MIB);
    assert.ok(dirtyItemBytes < others.itemCacheBytes);
  }
});

Deno.test("the default follows the host, or the tightest control group above the mount", () => {
  const of = (host: number, groups: string, files: Record<string, string>) =>
    defaultCacheBytes(
      usableMemory(
        host,
        (path) =>
          path === "/proc/self/cgroup" ? groups : files[path.replace("/sys/fs/cgroup/", "")] ?? "",
      ),
    );
  assert.equal(of(16 * GIB, "", {}), 2 * GIB);
  assert.equal(of(512 * GIB, "0::/a\n", { "a/memory.max": "max\n" }), 4 * GIB);
  const nested = { "a/b/memory.max": `${8 * GIB}\n`, "a/memory.high": `${2 * GIB}\n` };
  assert.equal(of(16 * GIB, "0::/a/b\n", nested), 256 * MIB);
  const container = { "memory/memory.limit_in_bytes": `${512 * MIB}\n` };
  assert.equal(of(16 * GIB, "5:cpu:/\n4:memory:/docker/1\n", container), 128 * MIB);
});
