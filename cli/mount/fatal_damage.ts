/** Damage that ends a mount goes into the volume's record first: afterwards it writes nothing. */

import { withDamage } from "../../format/damage_record.ts";
import { findingOf } from "../../fs/engine/damage_log.ts";
import { changeDamage } from "../../fs/io/damage_block.ts";
import type { Device } from "../../fs/io/device.ts";
import { FsError, showsDamage } from "../../fs/io/errors.ts";
import { noteForRestart } from "./restart_note.ts";
import type { WorkerContext } from "./worker.ts";

/** Takes any error. It stops the thread, so that nothing else is written meanwhile. */
export function recordFatalDamage({ init, reactor, log }: WorkerContext, data: Device, e: unknown) {
  if (!showsDamage(e)) return;
  noteForRestart("down", log);
  const findings = [findingOf("metadata", e.message, Deno.hostname(), reactor)];
  try {
    changeDamage(data, init.fsid, (record) => withDamage(record, { findings, files: [] }));
  } catch (failure) {
    if (!(failure instanceof FsError)) throw failure;
    log(`warning: other nodes cannot be told of the damage: ${failure.message}`);
  }
}
