/**
 * Adds damage that ends a mount to the volume's record of damage. The workers do this before they
 * report the failure, because the mount writes nothing afterwards.
 */

import { withDamage } from "../../format/damage_record.ts";
import { findingOf } from "../../fs/engine/damage_log.ts";
import { changeDamage } from "../../fs/io/damage_block.ts";
import type { Device } from "../../fs/io/device.ts";
import { FsError, showsDamage, UnreadableError } from "../../fs/io/errors.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { readRawSuper } from "../../fs/volume/open.ts";
import { BAD_SECTOR_READS } from "../../net/quorum/blocks.ts";
import { noteForRestart } from "./restart_note.ts";
import type { WorkerContext } from "./worker.ts";

/**
 * Repeats a failed read, to tell a bad sector from a lost path. Only a bad sector counts as damage.
 * Damage prevents a restart of the mount, and after a lost path the mount must be started again.
 */
function isBadSector({ device: path, offset, bytes }: UnreadableError): boolean {
  try {
    using cleanup = new DisposableStack();
    const device = cleanup.adopt(openDevice(path, { write: false }), (opened) => opened.close());
    for (let reads = 0; reads < BAD_SECTOR_READS; reads++) {
      try {
        device.read(device.allocBuffer(bytes), offset);
        return false;
      } catch (e) {
        if (!(e instanceof UnreadableError)) throw e;
        readRawSuper(device);
      }
    }
    return true;
  } catch (e) {
    if (e instanceof FsError) return false;
    throw e;
  }
}

/**
 * Records `e` if it indicates damage, and ignores any other error. The call blocks its thread, so
 * that the thread writes nothing else meanwhile.
 */
export function recordFatalDamage(context: WorkerContext, data: Device, e: unknown): void {
  if (!showsDamage(e) || e instanceof UnreadableError && !isBadSector(e)) return;
  const { init, reactor, log, tell } = context;
  noteForRestart("down", log);
  tell({ is: "damaged" });
  const findings = [findingOf("metadata", e.message, Deno.hostname(), reactor)];
  try {
    changeDamage(data, init.fsid, (record) => withDamage(record, { findings, files: [] }));
  } catch (failure) {
    if (!(failure instanceof FsError)) throw failure;
    log(`warning: other nodes cannot be told of the damage: ${failure.message}`);
  }
}
