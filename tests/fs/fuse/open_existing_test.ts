/** The checks of a file that CREATE finds there, which the kernel does not make. */

import assert from "node:assert/strict";
import { EACCES, ESTALE } from "../../../format/errno.ts";
import { O_TRUNC, O_WRONLY } from "../../../format/linux.ts";
import { lookupToOpen } from "../../../fs/fuse/open_existing.ts";
import { setattr } from "../../../fs/ops/attr.ts";
import { create } from "../../../fs/ops/names.ts";
import { newLocalFs } from "../../helpers/local_fs.ts";

const O_RDONLY = 0, O_RDWR = 2;
const STRANGER = { uid: 1000, gid: 1000, pid: 1, umask: 0 };

Deno.test("a file that another node made first is opened only by who may", async () => {
  const m = await newLocalFs();
  const cases = [
    [0o777, 0o100666, O_RDWR | O_TRUNC, 0],
    [0o777, 0o100644, O_RDONLY, 0],
    [0o777, 0o100622, O_WRONLY, 0],
    [0o777, 0o100644, O_WRONLY, EACCES],
    [0o777, 0o100644, O_RDONLY | O_TRUNC, EACCES],
    [0o777, 0o100622, O_RDWR, EACCES],
    [0o777, 0o100600, O_RDONLY, EACCES],
    [0o777, 0o104666, O_WRONLY, ESTALE],
    [0o777, 0o010666, O_WRONLY, ESTALE],
    [0o1777, 0o100666, O_WRONLY, ESTALE],
  ];
  for (const [i, [dirMode, mode, flags, errno]] of cases.entries()) {
    const name = Uint8Array.of(97 + i);
    const ino = await m.run((op, fs) => create(op, fs, 1, name, mode));
    await m.run((op, fs) => setattr(op, fs, ino, { mode }));
    await m.run((op, fs) => setattr(op, fs, 1, { mode: dirMode }));
    const opened = m.run((op, fs) => lookupToOpen(op, fs, 1, name, flags, STRANGER));
    if (errno === 0) assert.equal(await opened, ino);
    else await assert.rejects(opened, { errno }, `case ${i}`);
  }
});
