/**
 * The server's side of claiming (net/quorum/claims.ts): while slots are open, hosts that ask get one.
 *
 * Invariant: none is given to a host without the cluster's key, nor while a member is mounted that
 * has not shown that it will learn of it, nor for a question whose host may have given up: a slot
 * without a member raises the majority. Only a commit that hangs can outlast the host's patience.
 */

import { ipv4Text } from "../../format/block.ts";
import type { Device } from "../../fs/io/device.ts";
import { allEnded, type DeviceQueue, DirectQueue } from "../../fs/io/device_queue.ts";
import { type Ipv4Addr, sleep, type Timers } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { Keyring } from "../keys/keyring.ts";
import type { Log } from "../log.ts";
import type { Slots } from "../quorum/blocks.ts";
import { ASK_BLKNOS, FRESH_MS, type Question, SlotQuestions } from "../quorum/claims.ts";
import { BlockCopies } from "../quorum/queued_blocks.ts";
import type { ServerStore } from "../store/interface.ts";

/** How often questions are looked for. */
const GIVE_MS = 300;

export interface GiverEnv {
  readonly reactor: Timers;
  readonly device: Device;
  /** Its queue; without it, every look for questions stops the thread. */
  readonly queue?: DeviceQueue;
  readonly fsid: bigint;
  /** Gets the slots that are given. */
  readonly slots: Slots;
  readonly log: Log;
  readonly keyring?: Keyring;
  /** See QuorumService.silentMembers; without it no slot is given. */
  readonly silentMembers?: () => Promise<readonly number[]>;
  /** `slots` has a new member, which must hear heartbeats even if our device falls silent now. */
  readonly onSlotGiven?: () => void;
}

/** Goes on as long as slots are open and `isUp()`. */
export async function giveSlots(
  env: GiverEnv,
  store: ServerStore,
  isUp: () => boolean,
): Promise<void> {
  const { reactor, device, fsid, slots, log, keyring = new Keyring(), silentMembers } = env;
  if (silentMembers === undefined) return;
  const copies = new BlockCopies(env.queue ?? new DirectQueue(device));
  const questions = new SlotQuestions(copies, fsid);

  const answer = async (question: Question, lookedAt: number): Promise<void> => {
    const { addr, port } = question, host = `${ipv4Text(addr)}:${port}`;
    if (slots.some((s) => s?.addr === addr && s.port === port)) return;
    const distrust = questions.distrust(question, keyring);
    const silent = distrust === undefined ? await silentMembers() : [];
    const [nr] = store.openSlots;
    if (!isUp() || nr === undefined) return;
    if (distrust !== undefined || silent.length > 0) {
      const why = distrust ?? `the member in slot ${silent[0]} would not learn of it`;
      log(`no quorum slot for ${host}: ${why}`);
      return questions.refuse(question, distrust === undefined ? "member" : "key");
    }
    if (reactor.now() - lookedAt > FRESH_MS) return;
    await store.fillSlot(nr, addr, port);
    (slots as (Ipv4Addr | null)[])[nr] = { addr, port };
    env.onSlotGiven?.();
    log(`quorum slot ${nr} belongs to ${host} from now on`);
  };

  let lookedBefore = reactor.now();
  while (store.openSlots.length > 0) {
    await sleep(reactor, GIVE_MS);
    if (!isUp()) return;
    try {
      const lookedAt = reactor.now();
      await allEnded(ASK_BLKNOS.map((blkno) => copies.fetch(blkno)));
      if (reactor.now() - lookedBefore > FRESH_MS) questions.forget();
      lookedBefore = lookedAt;
      for (const question of isUp() ? questions.look() : []) {
        if (isUp()) await answer(question, lookedAt);
      }
    } catch (e) {
      if (!(e instanceof FsError)) throw e;
      log(`quorum slots cannot be given now: ${e.message}`);
    }
  }
}
