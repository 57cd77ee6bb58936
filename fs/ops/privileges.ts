/**
 * The privileges that a program loses when its contents change: set-id bits and file capabilities.
 * They go in the hold of the change, so that no crash and no other node finds new contents with old
 * privileges. The caller is judged here: the kernel says nothing for ioctls and fallocate, and old
 * kernels nothing for O_TRUNC and direct writes.
 */

import { type Caller, CAP_FSETID, CAP_SYS_ADMIN, ROOT_CALLER } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import { killSuidgidMode } from "./attr.ts";
import { type InodeHandle, S_ISGID, S_ISUID } from "./inode.ts";
import { dropCapability } from "./xattr.ts";

export interface PrivilegeLoss {
  /** Item changes that it adds to the hold. */
  readonly items: number;
  /** Before the inode is written. */
  apply(): void;
}

const NO_LOSS: PrivilegeLoss = { items: 0, apply() {} };

const isSetId = (h: InodeHandle): boolean => (h.inode.mode & (S_ISUID | S_ISGID)) !== 0;

/** Gathers the loss by a change of contents. `kill`: the kernel found no CAP_FSETID. */
export function lossByChange(op: Op, fs: Fs, h: InodeHandle, kill = false): PrivilegeLoss {
  const capability = dropCapability(op, fs, h);
  if (capability === null && !isSetId(h)) return NO_LOSS;
  const caller = op.caller ?? ROOT_CALLER, before = h.inode.mode;
  const keeps = !kill && fs.credentials.capable(caller, CAP_FSETID);
  const mode = keeps ? before : killSuidgidMode(fs, caller, before, h.inode);
  return {
    items: capability?.items ?? 0,
    apply() {
      h.edit().mode = mode;
      capability?.apply(op, fs, fs.clock.realtime());
      if (mode !== before) fs.onSetIdLost(h.ino);
    },
  };
}

/** The same for stage and punch: only an administrator is trusted to restore what was there. */
export function lossByRestore(op: Op, fs: Fs, h: InodeHandle, caller: Caller): PrivilegeLoss {
  const loss = lossByChange(op, fs, h);
  return loss === NO_LOSS || fs.credentials.capable(caller, CAP_SYS_ADMIN) ? NO_LOSS : loss;
}
