/** The options of connections, as the kernel has them. */

import assert from "node:assert/strict";
import { closeFd, libc } from "../../../fs/sys/libc.ts";
import { listenSocket, tuneTcp } from "../../../fs/sys/sockets.ts";
import { RECONNECT_WAIT_MS } from "../../../net/server/missing_mounts.ts";

const IPPROTO_TCP = 6, TCP_KEEPIDLE = 4, TCP_USER_TIMEOUT = 18;

function option(fd: number, name: number): number {
  const value = new Int32Array(1), length = Uint8Array.of(4, 0, 0, 0);
  assert.equal(libc.getsockopt(fd, IPPROTO_TCP, name, new Uint8Array(value.buffer), length), 0);
  return value[0];
}

Deno.test("a silent server is probed long before it could have its client fenced", () => {
  const fd = listenSocket({ addr: 0x7f000001, port: 0 });
  for (const timeoutMs of [3001, 24_000, 600_000]) {
    tuneTcp(fd, timeoutMs);
    assert.ok(option(fd, TCP_KEEPIDLE) * 1000 < Math.min(timeoutMs, RECONNECT_WAIT_MS / 4));
    assert.equal(option(fd, TCP_USER_TIMEOUT), timeoutMs);
  }
  closeFd(fd);
});
