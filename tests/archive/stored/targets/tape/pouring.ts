/** A writer who outruns a tape drive, in virtual time. A file of one record stands for a pack of 4 GiB. */

import { RECORD_BYTES } from "../../../../../archive/stored/targets/tape/layout.ts";
import { BLOCK } from "../../../model/disk.ts";
import { WritingNode } from "../../../model/writing_node.ts";
import { LTO9 } from "./drive.ts";
import { backlogSpeed } from "./scenes.ts";
import { MIB, TapeSite } from "./site.ts";

const PACK_BYTES = 2 ** 32, FILE_BYTES = 2 * BLOCK;
/** Bytes a millisecond, of a disk that is five times as fast as the drive. */
const DISK_RATE = 5 * LTO9.rate;

/**
 * MiB a second: of `copy` alone with verifying, and of a writer from when the device, which holds so
 * many packs, had been filled once. It throws if a write fails.
 */
export async function pouringSpeed({ packs = 256, times = 5 } = {}) {
  const { verified } = await backlogSpeed({ batches: 3 });
  await using site = await TapeSite.begin({ cartridges: 1, capacity: Infinity });
  site.library.scale = PACK_BYTES / RECORD_BYTES;
  site.disk.capacity = packs * FILE_BYTES;
  site.set({
    packBytes: FILE_BYTES,
    settleMs: 600_000,
    catalog: { ...site.policy.catalog, everyMs: 900_000 },
  });
  const ms = await site.withAgent(async () => {
    await site.sleep(5000);
    site.leastSleepMs = 250;
    const node = new WritingNode(site, "writer");
    let filledAt = 0;
    for (let nr = 0; nr < times * packs; nr++) {
      if (nr === packs) filledAt = site.now;
      await site.sleep(PACK_BYTES / DISK_RATE);
      await node.append(site.disk.put(`d/${1e6 + nr}`, new Uint8Array(0)), site.bytes(FILE_BYTES));
    }
    node.crash();
    return site.now - filledAt;
  });
  const perSecond = (bytesPerMs: number) => 1000 * bytesPerMs / MIB;
  return {
    alone: perSecond(verified * LTO9.rate),
    steady: perSecond((times - 1) * packs * PACK_BYTES / ms),
  };
}
