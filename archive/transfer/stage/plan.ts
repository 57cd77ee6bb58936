/**
 * Stages long lists of files in bounded memory, and loads each cartridge once. A list is first read
 * to its end, keeping only each file's numbers and position. Then the files of each cartridge go to
 * the scheduler front to back, a batch at a time. Small files are staged in runs (run.ts).
 *
 * Invariants:
 * - The files that one user wants from one cartridge form one group, even across several lists.
 * - Users take turns to have a group in progress, and a list from disks never waits for a list from
 *   tape.
 */

import { FairSlots } from "../../base/fair_slots.ts";
import { type Agent, renewedAgent } from "../../agent.ts";
import { Copies } from "../../stored/copies/copies.ts";
import {
  type Outcome,
  survey,
  type SurveyedFile,
  unreadableOutcome,
} from "../../stored/copies/survey.ts";
import { tapePositions } from "../read/tape_order.ts";
import { FilesByPosition, PackPositions, positionIn } from "./by_position.ts";
import { RUN_FILES, runsOf } from "./run.ts";

/**
 * The number of files that a group starts at a time. The next batch starts once at most this many
 * files are still in progress.
 */
const BATCH = RUN_FILES;
const TAPE_GROUPS_AT_ONCE = 16, OTHER_GROUPS_AT_ONCE = 4;
/**
 * The most files that are planned at once. A longer list is staged in sections, and each section
 * loads its cartridges again.
 */
const MOST_PLANNED = 2_000_000;

/** A file of a list. The caller chooses `nr`, to recognize the file in the callbacks. */
export interface StageListEntry {
  readonly file: SurveyedFile;
  readonly nr: number;
}

/** A file that is not on tape. The caller has computed its `place` with `PackPositions`. */
export interface PositionedFile extends Pick<StageListEntry, "nr"> {
  readonly ino: number;
  readonly place: number;
}

/** Who is charged for a file under `stage_per_day`. */
export interface Payer {
  readonly uid: number;
  /**
   * Records that the file is paid for, so that neither a later try nor another agent charges again.
   */
  notePaid(): Promise<unknown>;
}

/** The conditions under which one file of a list is staged. */
export interface StageTerms {
  readonly payer?: Payer | undefined;
  /**
   * The name of the attribute that keeps the file online for a stage request. It must be set by the
   * time that the file is online.
   */
  readonly hold?: string;
}

export interface FileToStage extends StageTerms {
  readonly file: SurveyedFile;
  /** True if a further batch of the file's group follows. */
  readonly isFollowed: boolean;
}

/** The settings and callbacks for one list. */
export interface StageListOptions {
  /** The user who asked for the files. Null if the archive itself wants them. */
  readonly user: number | null;
  /** No further file is started once this signal has aborted. */
  readonly signal?: AbortSignal;
  /**
   * True if a stage request will keep the files online. A file that does not fit is then retried
   * unless the device is too small for it, since nobody would request the file again.
   */
  readonly isHeld?: boolean;
  /** Receives the file's current state when its turn comes. Returns null to skip the file. */
  termsOf(file: SurveyedFile): StageTerms | null;
  /** Called for each file that is gone or not wanted any more. */
  onSkipped?(): void;
  /** Called for each file whose inode cannot be read when its turn has come. */
  onUnreadable?(nr: number, outcome: Outcome): Promise<void> | void;
  /** Called for each file that was neither skipped nor unreadable. */
  onOutcome(listed: StageListEntry, outcome: Outcome, agent: Agent): Promise<void> | void;
}

/**
 * Stages files that lie side by side in one pack, or a single file. Returns one promise for each
 * file, so that a file that waits for a cartridge delays no other.
 */
export type StageRun = (
  agent: Agent,
  run: readonly FileToStage[],
  copies: Copies,
  options: StageListOptions,
) => Promise<Outcome>[];

/** Tracks one section of a list until all of its files have ended. */
class Section {
  readonly #end = Promise.withResolvers<void>();
  #thrown: { error: unknown } | null = null;
  #underWay = 0;
  waiting = 0;

  constructor(readonly options: StageListOptions) {}

  get isStopped(): boolean {
    return this.#thrown !== null || this.options.signal?.aborted === true;
  }

  begin(files: number): void {
    this.waiting -= files;
    this.#underWay += files;
  }

  readonly fail = (error: unknown): void => void (this.#thrown ??= { error });

  end(files: number): void {
    this.#underWay -= files;
    this.#endIfOver();
  }

  readonly #endIfOver = (): void => {
    if (this.#underWay === 0 && (this.waiting === 0 || this.isStopped)) this.#end.resolve();
  };

  async ended(): Promise<void> {
    const { signal } = this.options;
    signal?.addEventListener("abort", this.#endIfOver);
    this.#endIfOver();
    await this.#end.promise;
    signal?.removeEventListener("abort", this.#endIfOver);
    if (this.#thrown !== null) throw this.#thrown.error;
    signal?.throwIfAborted();
  }
}

class StageGroup extends FilesByPosition<Section> {
  /** Wakes the group's `#work` loop after files were added or have ended. */
  wake = () => {};
  underWay = 0;
}

/** The current state of a batch's files, read just before they are staged. */
interface SurveyedBatch {
  readonly agent: Agent;
  readonly copies: Copies;
  readonly found: ReadonlyMap<number, SurveyedFile>;
  readonly failed: ReadonlyMap<number, Outcome>;
}

export class StagePlan {
  /** The groups of files on tape, by user and cartridge. */
  readonly #groups = new Map<string, StageGroup>();
  readonly #tapeSlots = new FairSlots(TAPE_GROUPS_AT_ONCE);
  readonly #otherSlots = new FairSlots(OTHER_GROUPS_AT_ONCE);

  constructor(private readonly first: Agent, private readonly stage: StageRun) {}

  /** Stages a list. Returns or throws only when no file of the list is in progress any more. */
  async run(
    options: StageListOptions,
    list: AsyncIterable<readonly (StageListEntry | PositionedFile)[]>,
  ): Promise<void> {
    let section = new Section(options), groups = new Map<string | null, StageGroup>();
    const packs = new PackPositions();
    const add = (cartridge: string | null, ino: number, nr: number, place: number) => {
      if (!groups.has(cartridge)) groups.set(cartridge, new StageGroup());
      groups.get(cartridge)!.add(ino, nr, place, section);
    };
    for await (const batch of list) {
      const described = batch.filter((one) => "file" in one);
      const onTape = await tapePositions(
        renewedAgent(this.first),
        described.map(({ file }) => file),
      );
      described.forEach(({ file: { info: { ino }, stamp }, nr }, i) => {
        const place = onTape[i];
        if (place) add(place.cartridge, ino, nr, positionIn(place.file, place.at));
        else add(null, ino, nr, stamp ? packs.of(stamp.pieces[0]) : 0);
      });
      for (const one of batch) if ("place" in one) add(null, one.ino, one.nr, one.place);
      if ((section.waiting += batch.length) < MOST_PLANNED) continue;
      await this.#runSection(section, groups);
      [section, groups] = [new Section(options), new Map()];
    }
    await this.#runSection(section, groups);
  }

  #runSection(section: Section, groups: Map<string | null, StageGroup>): Promise<void> {
    const { user } = section.options;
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

  /**
   * Stages the files of `group`. It never throws: each failure is passed to the list that the file
   * belongs to.
   */
  async #work(group: StageGroup, onEnd = () => {}): Promise<void> {
    while (group.underWay > 0 || !group.isEmpty) {
      if (group.isEmpty || group.underWay > BATCH) {
        await new Promise<void>((wake) => group.wake = wake);
        continue;
      }
      const batch = group.take(BATCH).filter(({ owner }) => !owner.isStopped);
      if (batch.length === 0) continue;
      const looking = this.#look(batch);
      for (const [section, files] of Map.groupBy(batch, ({ owner }) => owner)) {
        void this.#begin(group, section, files, looking);
      }
    }
    onEnd();
  }

  async #look(batch: readonly { ino: number }[]): Promise<SurveyedBatch> {
    const agent = renewedAgent(this.first), { files, unreadable } = await survey(agent, batch);
    const found = new Map(files.map((file) => [file.info.ino, file]));
    const failed = new Map(unreadable.map((inode) => [inode.ino, unreadableOutcome(inode)]));
    return { agent, found, failed, copies: await Copies.of(agent) };
  }

  async #begin(
    group: StageGroup,
    section: Section,
    files: readonly { ino: number; nr: number }[],
    looking: Promise<SurveyedBatch>,
  ): Promise<void> {
    const { options } = section, isFollowed = !group.isEmpty;
    const end = (count: number) => {
      section.end(count);
      group.underWay -= count;
      group.wake();
    };
    let unbegun = files.length;
    section.begin(files.length);
    group.underWay += files.length;
    try {
      const { agent, found, failed, copies } = await looking,
        wanted: (StageListEntry & FileToStage)[] = [];
      for (const { ino, nr } of files) {
        const file = found.get(ino), terms = file && options.termsOf(file);
        if (terms) wanted.push({ file, nr, isFollowed, ...terms });
        else if (failed.has(ino)) await options.onUnreadable?.(nr, failed.get(ino)!);
        else options.onSkipped?.();
      }
      for (const run of runsOf(wanted)) {
        this.stage(agent, run, copies, options).forEach((staging, i) =>
          staging.then((outcome) => options.onOutcome(run[i], outcome, agent))
            .catch(section.fail).then(() => end(1))
        );
        unbegun -= run.length;
      }
    } catch (e) {
      section.fail(e);
    }
    end(unbegun);
  }
}
