/**
 * Stages long lists of files in bounded memory, and loads each cartridge once. A list is read to its end
 * first, and of each file only its number and its place are kept. Then the files of a cartridge go to the
 * scheduler front to back, a window at a time.
 *
 * Invariants:
 * - What one user wants of one cartridge is one group, however many lists she has given.
 * - Users take turns at having a group under way, and no list from disks waits for one from tape.
 */

import { ENOENT } from "../../../format/errno.ts";
import { errnoError, FsError } from "../../../fs/io/errors.ts";
import { FairSlots } from "../../base/fair_slots.ts";
import { type Agent, renewedAgent } from "../agent.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { type Subject, survey } from "../../stored/copies/survey.ts";
import { expectReadsOf } from "../read/recorded.ts";
import { tapePlaces } from "../read/tape_order.ts";
import { FilesByPlace } from "./by_place.ts";

/** Files of a group begin so many at a time, while no more than that are under way. */
const BATCH = 512;
const TAPE_GROUPS_AT_ONCE = 16, OTHER_GROUPS_AT_ONCE = 4;
/** A longer list is staged in sections, and loads its cartridges once for each. */
const MOST_PLANNED = 2_000_000;
/** Places within a pack are told apart in blocks of tar, of which the largest pack has fewer. */
const BLOCK_BYTES = 512, PACK_BLOCKS = 2 ** 24;

/** A file of a list. `nr` is whatever tells the list's owner which one is meant. */
export interface Listed {
  readonly file: Subject;
  readonly nr: number;
}

/** What is done with the files of one list. */
export interface Order {
  /** Null for the archive's own. */
  readonly user: number | null;
  /** No further file is begun after it has aborted. */
  readonly signal?: AbortSignal;
  /** Gets the file as it is when its turn has come; ENOENT if it is gone. */
  stage(nr: number, file: Subject | FsError, agent: Agent, copies: Copies): Promise<void>;
}

/** A section of a list, until all of it has ended. */
class Section {
  readonly #end = Promise.withResolvers<void>();
  #thrown: { error: unknown } | null = null;
  #underWay = 0;
  waiting = 0;

  constructor(readonly order: Order) {}

  get isStopped(): boolean {
    return this.#thrown !== null || this.order.signal?.aborted === true;
  }

  async run(work: () => Promise<void>): Promise<void> {
    this.waiting--;
    this.#underWay++;
    await work().catch((error: unknown) => void (this.#thrown ??= { error }));
    this.#underWay--;
    this.#endIfOver();
  }

  readonly #endIfOver = (): void => {
    if (this.#underWay === 0 && (this.waiting === 0 || this.isStopped)) this.#end.resolve();
  };

  async ended(): Promise<void> {
    const { signal } = this.order;
    signal?.addEventListener("abort", this.#endIfOver);
    this.#endIfOver();
    await this.#end.promise;
    signal?.removeEventListener("abort", this.#endIfOver);
    if (this.#thrown !== null) throw this.#thrown.error;
    signal?.throwIfAborted();
  }
}

class Group extends FilesByPlace<Section> {
  /** Tells whoever works on the group of a change. */
  wake = () => {};
}

/** The files of a batch, as they are now. */
interface Looked {
  readonly agent: Agent;
  readonly copies: Copies;
  readonly found: ReadonlyMap<number, Subject | FsError>;
}

/** So that neighbours in a pack can share a request. Packs keep their order, which may be a tape's. */
function inPackOrder<T extends { ino: number }>(batch: readonly T[], { found }: Looked): T[] {
  const pieceOf = ({ ino }: T) => {
    const file = found.get(ino);
    return file instanceof FsError ? undefined : file?.stamp?.pieces[0];
  };
  return [...Map.groupBy(batch, (one) => pieceOf(one)?.pack).values()]
    .flatMap((ofPack) => ofPack.sort((a, b) => (pieceOf(a)?.at ?? 0) - (pieceOf(b)?.at ?? 0)));
}

export class Plan {
  /** Of tape, by user and cartridge. */
  readonly #groups = new Map<string, Group>();
  readonly #tapeSlots = new FairSlots(TAPE_GROUPS_AT_ONCE);
  readonly #otherSlots = new FairSlots(OTHER_GROUPS_AT_ONCE);

  constructor(private readonly first: Agent) {}

  /** Ends when no file of the list is under way any more, also if it throws. */
  async run(order: Order, list: AsyncIterable<readonly Listed[]>): Promise<void> {
    let section = new Section(order), groups = new Map<string | null, Group>();
    for await (const batch of list) {
      const agent = renewedAgent(this.first);
      const places = await tapePlaces(agent, batch.map(({ file }) => file));
      batch.forEach(({ file, nr }, i) => {
        const { cartridge = null, file: pack = 0, at = 0 } = places[i] ?? {};
        if (!groups.has(cartridge)) groups.set(cartridge, new Group());
        groups.get(cartridge)!.add(
          file.info.ino,
          nr,
          pack * PACK_BLOCKS + at / BLOCK_BYTES,
          section,
        );
      });
      if ((section.waiting += batch.length) < MOST_PLANNED) continue;
      await this.#runSection(section, groups);
      [section, groups] = [new Section(order), new Map()];
    }
    await this.#runSection(section, groups);
  }

  #runSection(section: Section, groups: Map<string | null, Group>): Promise<void> {
    const { user } = section.order;
    for (const [cartridge, group] of groups) {
      const key = `${user} ${cartridge}`;
      if (cartridge === null) void this.#otherSlots.run(() => this.#work(group), user, true);
      else if (this.#groups.has(key)) {
        this.#groups.get(key)!.addAll(group);
        this.#groups.get(key)!.wake();
      } else {
        this.#groups.set(key, group);
        void this.#tapeSlots.run(
          () => this.#work(group, () => this.#groups.delete(key)),
          user,
          true,
        );
      }
    }
    groups.clear();
    return section.ended();
  }

  /** It never throws: each failure goes to the list whose file has met it. */
  async #work(group: Group, onEnd = () => {}): Promise<void> {
    let underWay = 0;
    while (underWay > 0 || !group.isEmpty) {
      if (group.isEmpty || underWay > BATCH) {
        await new Promise<void>((wake) => group.wake = wake);
        continue;
      }
      const batch = group.take(BATCH).filter(({ owner }) => !owner.isStopped);
      if (batch.length === 0) continue;
      const turns = batch.map((one) => ({ ...one, turn: Promise.withResolvers<Looked>() }));
      this.#look(batch).then(
        (looked) => inPackOrder(turns, looked).forEach(({ turn }) => turn.resolve(looked)),
        (e: unknown) => turns.forEach(({ turn }) => turn.reject(e)),
      );
      underWay += batch.length;
      for (const { ino, nr, owner: section, turn } of turns) {
        void section.run(async () => {
          const { agent, copies, found } = await turn.promise;
          await section.order.stage(nr, found.get(ino) ?? errnoError(ENOENT), agent, copies);
        }).then(() => {
          underWay--;
          group.wake();
        });
      }
    }
    onEnd();
  }

  async #look(batch: readonly { ino: number }[]): Promise<Looked> {
    const agent = renewedAgent(this.first), { files, unreadable } = await survey(agent, batch);
    const found = new Map<number, Subject | FsError>(files.map((file) => [file.info.ino, file]));
    for (const { ino, error } of unreadable) found.set(ino, error);
    const copies = await Copies.of(agent);
    expectReadsOf(copies, files);
    return { agent, found, copies };
  }
}
