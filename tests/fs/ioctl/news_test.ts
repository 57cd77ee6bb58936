/** AWAIT_NEWS on mounts in memory. */

import assert from "node:assert/strict";
import { EINVAL, EPERM } from "../../../format/errno.ts";
import { IocAwaitNews, NEWS_OF_CHANGES, NEWS_WAKES } from "../../../format/ioctl_news.ts";
import { S_IFREG } from "../../../format/linux.ts";
import { WAIT_READ, WAIT_SPACE } from "../../../fs/engine/data_waiters.ts";
import { Cancel } from "../../../fs/engine/op.ts";
import type { IoctlRequest } from "../../../fs/ioctl/table.ts";
import { anotherBench, type Bench, bench, fails, make, user } from "../../helpers/ioctl_bench.ts";

function ask(b: Bench, fields: Partial<IocAwaitNews>, how: Partial<IoctlRequest> = {}) {
  const { waiters, changes } = b.m.fs.news;
  const arg = Object.assign(IocAwaitNews.alloc(), { waiters, changes, timeoutMs: 1e9 }, fields);
  return b.call(0xc010e888, arg.bytes, how).then(({ output }) => IocAwaitNews.at(output));
}

Deno.test("news: a sleeper wakes for what it has asked for, and for nothing else", async () => {
  const b = await bench(), other = await anotherBench(b.m.cluster), { news, waiters } = b.m.fs;
  const wakes = async (flags: number, act: (cancel: Cancel) => unknown) => {
    const cancel = new Cancel(), asked = ask(b, { flags }, { cancel });
    assert.equal(news.sleepers, 1);
    await act(cancel);
    await new Promise((resolve) => setTimeout(resolve));
    const hasWoken = !news.sleepers;
    await ask(b, { flags: NEWS_WAKES });
    await asked;
    return hasWoken;
  };
  assert.ok(!await wakes(0, () => make(b.m, 1, "a", S_IFREG)));
  assert.ok(await wakes(NEWS_OF_CHANGES, () => make(b.m, 1, "b", S_IFREG)));
  assert.ok(await wakes(NEWS_OF_CHANGES, () => b.m.sync()));
  assert.ok(!await wakes(NEWS_OF_CHANGES, () => b.m.fs.trans.commit()), "an empty commit");
  assert.ok(await wakes(NEWS_OF_CHANGES, () => make(other.m, 1, "c", S_IFREG)));
  assert.ok(!await wakes(0, () => waiters.add(9, 0, WAIT_SPACE, 1, waiters.changes)));
  assert.ok(await wakes(0, () => waiters.add(9, 0, WAIT_READ, 2, waiters.changes)));
  assert.ok(await wakes(0, (cancel) => cancel.cancel()));
});

Deno.test("news: what came between two calls is not lost, and bad calls are refused", async () => {
  const b = await bench(), { waiters } = b.m.fs;
  waiters.add(9, 0, WAIT_READ, 1, waiters.changes);
  assert.equal((await ask(b, { waiters: 0 })).waiters, 1);
  await fails(ask(b, { flags: 3 }), EINVAL);
  await fails(ask(b, {}, { caller: user }), EPERM);
});
