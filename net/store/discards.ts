/**
 * TRIM (cluster §32.6): the server discards what it has not handed out to any mount, a batch for
 * each request.
 *
 * Invariants:
 * - A batch is chosen right after a commit, from a super block that is durable. So its blocks are
 *   free in every state that a crash can leave, and the server could write or hand out each of them:
 *   a reader of older roots meets nothing that it would not meet otherwise.
 * - No block is handed out or written while it is being discarded. For metadata no step runs
 *   meanwhile. For data all work goes on, so that a silent data device holds up no commit, and
 *   mounts get their space from outside the batch.
 * - Nothing is stored. A discard is a write to the gate and to fencing, so none of a server that died
 *   is in flight when the next one begins.
 */

import {
  DATA_DEV_START_BLKNO,
  LG_SIZE,
  META_DEV_START_BLKNO,
  SM_SIZE,
} from "../../format/constants.ts";
import { NetTrim } from "../../format/wire.ts";
import { fetchDamage } from "../../fs/io/damage_block.ts";
import {
  discardBatch,
  findFreeBatch,
  type TrimProgress,
  type TrimRange,
} from "../../fs/trees/free_batch.ts";
import type { StoreCore, StoreOptions } from "./transaction.ts";

/** How long a batch of metadata holds up all commits, beyond one request to the device. */
const META_MS = 20;
/** A stopping server waits for the batch of data that is under way. */
const DATA_MS = 250;
/** The part of the free data space that a batch keeps from the mounts, at most. */
const DATA_SHARE = 1 / 8;

type DiscardEnv = NonNullable<StoreOptions["discards"]>;

export class Discards {
  #last: Promise<unknown> = Promise.resolve();

  constructor(private readonly core: StoreCore) {}

  /** Resolves when no discard is in flight, once the store refuses all work. */
  async idle(): Promise<void> {
    await this.#last;
  }

  /** One request at a time, whoever asks. */
  serve(asked: NetTrim): Promise<Uint8Array> {
    const answer = this.#last.then(() => this.#serve(asked));
    this.#last = answer.catch(() => {}); // Its caller has the failure.
    return answer;
  }

  async #serve(asked: NetTrim): Promise<Uint8Array> {
    const { stable, cache, options: { discards: env } } = this.core, { isMeta } = asked;
    const answer = NetTrim.alloc();
    answer.copyFrom(asked);
    if (env === undefined || !(isMeta ? cache.queue : env.dataQueue).canDiscard) {
      answer.isUnsupported = true;
      return answer.bytes;
    }
    // Mounts of older versions ask although the volume is damaged (fs/ioctl/trim.ts).
    if (isMeta && (await fetchDamage(env.dataQueue, cache.fsid)).findings.length > 0) {
      answer.start = asked.end;
      answer.discardedBlocks = 0;
      return answer.bytes;
    }
    const range = {
      start: Math.max(asked.start, isMeta ? META_DEV_START_BLKNO : DATA_DEV_START_BLKNO),
      end: Math.min(asked.end, isMeta ? stable.totalMetaBlocks : stable.totalDataBlocks),
      minBlocks: asked.minBlocks,
    };
    const done = await (isMeta ? this.#discardMeta(range, env) : this.#discardData(range, env));
    answer.start = done.next >= range.end ? asked.end : done.next;
    answer.discardedBlocks = done.discardedBlocks;
    return answer.bytes;
  }

  #discardMeta(range: TrimRange, { clock }: DiscardEnv): Promise<TrimProgress> {
    const { core } = this, { stable, cache: { queue } } = core;
    return core.whileStable(() => {
      const trees = [0, 1].map((i) => stable.metaAlloc(i));
      const lists = [0, 1].flatMap((i) => [stable.serverMetaAvail(i), stable.serverMetaFreed(i)]);
      const batch = findFreeBatch(core.readTree, { trees, lists }, range);
      return discardBatch(batch, { queue, blockBytes: LG_SIZE, clock, forMs: META_MS });
    });
  }

  async #discardData(range: TrimRange, { clock, dataQueue }: DiscardEnv): Promise<TrimProgress> {
    const { core } = this, { dataAlloc } = core.stable;
    const batch = await core.whileStable(() => {
      const most = Math.max(1, Math.floor(dataAlloc.totalLen * DATA_SHARE));
      const space = { trees: [dataAlloc], lists: [] };
      const found = findFreeBatch(core.readTree, space, range, most);
      core.dataBeingDiscarded = found;
      return found;
    });
    try {
      const target = { queue: dataQueue, blockBytes: SM_SIZE, clock, forMs: DATA_MS };
      return await discardBatch(batch, target);
    } finally {
      core.dataBeingDiscarded = null;
    }
  }
}
