/** Who may do what: capabilities and groups of calling processes. */

import assert from "node:assert/strict";
import {
  CAP_FSETID,
  CAP_SYS_ADMIN,
  procCredentials,
  type ProcessTable,
  ROOT_CALLER,
} from "../../../fs/engine/caller.ts";

import { PROCESSES as LINUX } from "../../../fs/sys/processes.ts";

const status = (capEff: string, groups: string) =>
  `Name:\tx\nUid:\t1001\nGroups:\t${groups}\nCapEff:\t${capEff}\n`;

const PROCESSES: Record<string, { status: string; namespace: string | null }> = {
  self: { status: "", namespace: "user:[1]" },
  10: { status: status("000001ffffffffff", "0"), namespace: "user:[1]" },
  11: { status: status("0000000000000000", "1001 3000"), namespace: "user:[1]" },
  12: { status: status("000001ffffffffff", "65534"), namespace: "user:[2]" },
  13: { status: status("000001ffffffffff", "0"), namespace: null },
  14: { status: status("0000000000000010", "0"), namespace: "user:[1]" },
};
const TABLE: ProcessTable = {
  status: (pid) => PROCESSES[pid]?.status ?? null,
  capabilities: (pid) => {
    const set = /CapEff:\t(\S+)/.exec(PROCESSES[pid]?.status ?? "")?.[1];
    return set === undefined ? null : BigInt(`0x${set}`);
  },
  userNamespace: (pid) => PROCESSES[pid]?.namespace ?? null,
  idMap: (_pid, kind) => kind === "uid" ? "  0  1001  1\n  1  5000  10\n" : "  0  70  1\n",
};
const caller = (pid: number, uid: number, gid = uid) => ({ uid, gid, pid, umask: 0 });

Deno.test("capabilities count only in our own user namespace, and only of living processes", () => {
  const c = procCredentials(TABLE);
  assert.ok(c.capable(caller(10, 0), CAP_SYS_ADMIN));
  assert.ok(!c.capable(caller(11, 1001), CAP_SYS_ADMIN));
  assert.ok(!c.capable(caller(12, 1001), CAP_SYS_ADMIN), "root of a namespace of its own");
  assert.ok(!c.capable(caller(13, 0), CAP_SYS_ADMIN), "ended meanwhile");
  assert.ok(!c.capable(caller(99, 0), CAP_SYS_ADMIN), "not there");
  assert.ok(c.capable(caller(14, 1001), CAP_FSETID) && !c.capable(caller(14, 0), CAP_SYS_ADMIN));
  assert.ok(!c.capable(caller(0, 0), CAP_SYS_ADMIN), "outside our pid namespace");
  assert.ok(!c.capable(caller(10, 7), CAP_FSETID), "a privileged thread that acts for a user");
  assert.ok(c.capable(ROOT_CALLER, CAP_SYS_ADMIN));
});

Deno.test("root of a user namespace is capable over files whose owner and group it maps", () => {
  const over = (uid: number, gid: number) =>
    procCredentials(TABLE).capable(caller(12, 1001), CAP_FSETID, { uid, gid });
  const mapped = [0, 1, 1001, 4999, 5000, 5009, 5010].filter((uid) => over(uid, 70));
  assert.deepEqual(mapped, [1001, 5000, 5009]);
  assert.ok(!over(1001, 71) && !over(1001, 0));
});

Deno.test("groups are the own one and the supplementary ones", () => {
  const c = procCredentials(TABLE);
  assert.ok(c.inGroup(caller(11, 1001, 7), 7) && c.inGroup(caller(11, 1001, 7), 3000));
  assert.ok(!c.inGroup(caller(11, 1001, 7), 300) && !c.inGroup(caller(99, 0), 3000));
});

Deno.test("what the kernel says of this process is what /proc shows", () => {
  const shown = /^CapEff:\s*(\S+)/m.exec(Deno.readTextFileSync("/proc/self/status"))![1]!;
  assert.equal(LINUX.capabilities(Deno.pid), BigInt(`0x${shown}`));
  assert.equal(LINUX.userNamespace(Deno.pid), Deno.readLinkSync("/proc/self/ns/user"));
  const ended = new Deno.Command("true").spawn();
  return ended.status.then(() => {
    assert.deepEqual([LINUX.capabilities(ended.pid), LINUX.userNamespace(ended.pid)], [null, null]);
  });
});
