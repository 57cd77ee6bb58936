/**
 * Supplies the write throttle (fs/engine/write_throttle.ts) with its figures, from the server and
 * from the archive's `state` file.
 */

import { HOME_NAME } from "../../format/archive_names.ts";
import { FORECAST_XATTR, parseForecast, WRITERS_PREFIX } from "../../format/archive_space.ts";
import { SM_SIZE } from "../../format/constants.ts";
import { ENOLINK } from "../../format/errno.ts";
import { bytesOfText, textOfBytes } from "../../format/text.ts";
import { CMD_STATFS, NetStatfs } from "../../format/wire.ts";
import { ROOT_CALLER } from "../engine/caller.ts";
import type { Fs } from "../engine/fs.ts";
import type { Op } from "../engine/op.ts";
import type { SpaceSource } from "../engine/space_watch.ts";
import { FsError } from "../io/errors.ts";
import { findState } from "./archive_home.ts";
import { commitDeletions } from "./statfs.ts";
import { changeXattrQuietly } from "./xattr.ts";
import { getRawXattr } from "./xattr_items.ts";

const FORECAST = bytesOfText(FORECAST_XATTR);

/**
 * Creates the throttle's `SpaceSource`. Its `report` stores this mount's report in an attribute of
 * the `state` file. The attribute's name is `prefix` followed by the rid.
 */
export function spaceSource(fs: Fs, host: string, prefix = WRITERS_PREFIX): SpaceSource {
  const own = bytesOfText(prefix + fs.rid.toString(16).padStart(16, "0"));
  let lastFailure = "", deviceBlocks = fs.superBlock.totalDataBlocks;
  /**
   * Runs `act` on the `state` file, or returns null if there is none. An FsError other than ENOLINK
   * is logged and yields null, so that a volume with a damaged archive still accepts writes.
   */
  async function withState<T>(act: (op: Op, state: number) => T): Promise<T | null> {
    try {
      return await fs.runner.run((op) => {
        const state = findState(op, fs);
        return state === 0 ? null : act(op, state);
      }, ROOT_CALLER);
    } catch (e) {
      if (!(e instanceof FsError) || e.errno === ENOLINK) throw e;
      const effect = prefix === WRITERS_PREFIX
        ? "writers may not wait for space"
        : "waits are not shown on other nodes";
      const line = `warning: ${effect}: ${HOME_NAME}: ${e.message}`;
      if (line !== lastFailure) fs.log(lastFailure = line);
      return null;
    }
  }
  return {
    clock: fs.clock,
    deviceBytes: () => deviceBlocks * SM_SIZE,
    taken: () => (fs.trans.dataTaken + fs.deferred.blocks) * SM_SIZE,
    async measure() {
      for (let tries = 0;; tries++) {
        const taken = fs.trans.dataCommitted;
        const answer = NetStatfs.at(await fs.link.request(CMD_STATFS, new Uint8Array(0)));
        deviceBlocks = answer.totalDataBlocks;
        // Measure again if a commit came in between, since its blocks would be counted twice.
        if (taken !== fs.trans.dataCommitted && tries < 2) continue;
        return { free: answer.freeDataBlocks * SM_SIZE, taken: taken * SM_SIZE };
      }
    },
    commit: () => fs.trans.sync(),
    hasFreed: () => fs.trans.dataFreed > 0,
    async finishDeletions() {
      await commitDeletions(fs);
      await fs.orphans.makeSpace();
      await fs.trans.sync();
    },
    readForecast: () =>
      withState((op, state) => {
        const value = getRawXattr(op, fs, state, FORECAST);
        return value && parseForecast(textOfBytes(value));
      }),
    async report(report) {
      const { sec, nsec } = fs.clock.realtime(), at = 1000 * sec + Math.floor(nsec / 1e6);
      const value = report && bytesOfText(JSON.stringify({ host, at, ...report }));
      await withState((op, state) => changeXattrQuietly(op, fs, state, own, value));
    },
    isOpen: (ino) => fs.refs.openCount(ino) > 0,
  };
}
