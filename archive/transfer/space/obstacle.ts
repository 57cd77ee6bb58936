/**
 * Decides whether a file may be released. `ReleaseCheck.obstacleTo` is the only function that does
 * so. Releasing (release.ts), the queue for releasing (release_queue.ts) and the count of the space
 * that can be freed (supply.ts) all ask it, and differ only in how much evidence they ask for.
 *
 * Invariants:
 * - A release needs a committed stamp of the current version. It also needs every copy that the
 *   rule asks for now, and at least one. Each copy must be verified and still exist on a target
 *   that this volume owns. One of them must have been read recently. Forcing does not change this.
 * - No release, forced or not, takes a file whose rule depends on a user who cannot be looked up.
 * - An unforced release also needs a rule that allows it, certainty that no pin covers the file,
 *   and that no program can be writing to the file.
 * - If a file's copies cannot be checked, that is an obstacle for this file alone.
 */

import { SM_SIZE } from "../../../format/constants.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Range } from "../../../fs/live/volume.ts";
import type { CopiedFile } from "../../base/progress.ts";
import type { Agent } from "../../agent.ts";
import { policyInForce } from "../../base/env.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Flaw } from "../../base/policy/flaws.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { safetyOf } from "../../stored/copies/safety.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { isDamaged } from "../../stored/state/damage.ts";
import { longestOf, type Pin, pinLookup } from "../../stored/state/pins.ts";
import { filesBeingWritten } from "../../stored/state/space.ts";
import { blocksOf } from "../read/compare.ts";
import { Proofs } from "./proofs.ts";
import { type ReadResults, Rereads } from "./rereads.ts";

/** Why a file may not be released. */
export type Obstacle =
  /** Only an administrator or the file's owner can remove these obstacles. */
  | { readonly kind: "nothing to free" | "rule has no copies" | "rule keeps it" | "damaged" }
  /** The file is one of `Policy.agentFiles`. Not even a forced release takes it offline. */
  | { readonly kind: "agent needs it" }
  /** `held`: only stage requests keep the file online. `pin` is the one that lasts longest. */
  | { readonly kind: "pinned" | "held"; readonly pin: Pin }
  /** `being written`: a mount reports that the file's writer is waiting for space. */
  | { readonly kind: "open for writing" | "being written" | "being staged" }
  /** The file's rule is unknown while a directory above the file is being moved. */
  | { readonly kind: "being moved" }
  | { readonly kind: "rule in doubt"; readonly flaw: Flaw }
  | { readonly kind: "pins unreadable" | "records unreadable"; readonly error: FsError }
  /** One of `Policy.agentFiles` cannot be looked up, so the agent may need this file. */
  | { readonly kind: "agent files unknown"; readonly error: FsError }
  /** The release must wait until `targets` answer, or have a good copy. */
  | {
    readonly kind: "unreachable" | "lacks copy";
    readonly targets: readonly string[];
    readonly reason: string;
  };

/**
 * Who wants the release.
 * - `automatic`: the agent, to free space. It also spares the files that are being staged or whose
 *   writers are waiting, since their space would be taken again at once.
 * - `requested`, `forced`: a command, without or with `--force`.
 * - `for its reader`: the agent, so that the file's own reader can get further parts of the file.
 */
export type Purpose = "automatic" | "requested" | "forced" | "for its reader";

/**
 * How far a check goes. Each level includes the ones before it, and only `data` permits a release.
 * - `inode`: the file's rule, pins, writers and stamp.
 * - `records`: the packs' records, and what this process already knows about the targets.
 * - `targets`: asks the targets whether they are ours and have the copies.
 * - `data`: reads the data that the file shares with earlier versions (proofs.ts), and the data of
 *   which no copy was read recently (rereads.ts).
 */
export type Evidence = "inode" | "records" | "targets" | "data";

/** The file's *head*: the beginning that its rule keeps online. */
export const headOf = ({ rule }: SurveyedFile): Range =>
  blocksOf({ offset: 0, bytes: rule?.keepOnline ?? 0 });

/**
 * The bytes that a release frees. It assumes that the head is online, since checking would cost
 * calls.
 */
export const spaceOf = (file: SurveyedFile): number =>
  Math.max(0, file.info.onlineBlocks * SM_SIZE - headOf(file).length);

/** The first step of `obstacleTo`, which needs no I/O. */
function obstacleInRule(file: SurveyedFile, isForced: boolean): Obstacle | null {
  const { info, rule } = file;
  if (info.onlineBlocks === 0) return { kind: "nothing to free" };
  if (rule?.copies.length === 0) return { kind: "rule has no copies" };
  if (rule?.release === false && !isForced) return { kind: "rule keeps it" };
  return spaceOf(file) === 0 ? { kind: "nothing to free" } : null;
}

/** Whether the file has online data that its rule lets the agent release. */
export const isForReleasing = (file: SurveyedFile): boolean => obstacleInRule(file, false) === null;

/** The bytes that an automatic release can free once the file is copied. */
export const freedByRelease = (file: SurveyedFile): number =>
  isForReleasing(file) ? spaceOf(file) : 0;

/** Describes the file for `AgentProgress.noteWorkOn`. */
export const asCopied = (file: SurveyedFile): CopiedFile => (
  { ino: file.info.ino, dataSeq: file.info.dataSeq, freeableBytes: freedByRelease(file) }
);

/**
 * Whether a program could be writing to the file now. A write waits until the whole file is online,
 * so a program that has a partly offline file open for writing has only been reading it. Earlier
 * parts of such a file may be released, so that the program can read to the end.
 */
export const canBeWritten = ({ info }: SurveyedFile): boolean => info.offlineBlocks === 0;

/** Returns a function that calls `load` at its first call, and always returns that result. */
function once<T>(load: () => Promise<T>): () => Promise<T> {
  let result: Promise<T> | undefined;
  return () => result ??= load();
}

/**
 * Checks the files of one batch. Each fact is fetched for the whole batch when the first file needs
 * it, and is never renewed, so create a new instance for each batch.
 */
export class ReleaseCheck {
  readonly #reached = new Map<string, string | FsError>();
  readonly #proofs = once(async () => new Proofs(this.agent, await this.copies()));
  readonly #written = once(() => filesBeingWritten(this.agent));
  readonly #open = once(() =>
    this.agent.volume.openForWriting(this.files.filter(isForReleasing).map(({ info }) => info.ino))
  );
  readonly #pins = once(() =>
    pinLookup(this.agent, this.files.map(({ info }) => info).filter((i) => i.onlineBlocks > 0))
  );
  readonly #agentFiles = once(async () =>
    await this.agent.inodesAmong?.(policyInForce(this.agent).agentFiles ?? []).catch(rethrowIfFatal)
  );
  readonly copies = once(() => Copies.of(this.agent));
  readonly rereads = once(async () =>
    new Rereads(this.agent, await this.copies(), this.readResults)
  );

  /** `readResults` takes over what an earlier check of these files has read from their copies. */
  constructor(
    readonly agent: Agent,
    private readonly files: readonly SurveyedFile[],
    readonly purpose: Purpose,
    readonly readResults: ReadResults = new Map(),
  ) {}

  async pinsOver({ info }: SurveyedFile): Promise<readonly Pin[] | FsError> {
    return (await this.#pins())(info);
  }

  /** Returns the first obstacle that this much evidence shows, or null if it shows none. */
  async obstacleTo(file: SurveyedFile, evidence: Evidence): Promise<Obstacle | null> {
    const { info, rule, stamp } = file, isForced = this.purpose === "forced";
    const obstacle = obstacleInRule(file, isForced) ?? await this.#obstacleInAgent(file) ??
      (isForced ? null : await this.#obstacleInPins(file) ?? await this.#obstacleInUse(file));
    if (obstacle !== null) return obstacle;
    if (rule === null) return { kind: "being moved" };
    if (rule.doubt !== undefined) return { kind: "rule in doubt", flaw: rule.doubt };
    if (isDamaged(info)) return { kind: "damaged" };
    if (stamp === null) {
      return { kind: "lacks copy", targets: rule.copies, reason: "it has no copy yet" };
    }
    if (evidence === "inode") return null;
    const copies = await this.copies();
    return await this.#obstacleInTargets(rule.copies, evidence) ??
      await this.#obstacleInCopies(file, copies, evidence)
        .catch((e): Obstacle => ({ kind: "records unreadable", error: rethrowIfFatal(e) }));
  }

  async #obstacleInAgent({ info }: SurveyedFile): Promise<Obstacle | null> {
    const needed = await this.#agentFiles();
    if (needed instanceof FsError) return { kind: "agent files unknown", error: needed };
    return needed?.has(info.ino) ? { kind: "agent needs it" } : null;
  }

  async #obstacleInPins(file: SurveyedFile): Promise<Obstacle | null> {
    const pins = await this.pinsOver(file);
    if (pins instanceof FsError) return { kind: "pins unreadable", error: pins };
    const pin = longestOf(pins);
    if (pin === undefined) return null;
    return { kind: pins.every(({ isHold }) => isHold) ? "held" : "pinned", pin };
  }

  async #obstacleInUse(file: SurveyedFile): Promise<Obstacle | null> {
    const { ino } = file.info;
    if (this.purpose === "for its reader" && !canBeWritten(file)) return null;
    if ((await this.#open()).has(ino)) return { kind: "open for writing" };
    if (this.purpose !== "automatic") return null;
    if ((await this.#written()).has(ino)) return { kind: "being written" };
    return this.agent.staging.has(ino) ? { kind: "being staged" } : null;
  }

  async #obstacleInTargets(names: readonly string[], evidence: Evidence): Promise<Obstacle | null> {
    const { destinations } = this.agent;
    if (evidence === "records") {
      const targets = names.filter((name) => !destinations.wasReached(name));
      if (targets.length === 0) return null;
      return { kind: "unreachable", targets, reason: `target ${targets[0]} was not reached` };
    }
    for (const name of names) {
      const reached = this.#reached.get(name) ?? await destinations.reach(name);
      this.#reached.set(name, reached);
      if (reached instanceof FsError) {
        return { kind: "unreachable", targets: [name], reason: reached.message };
      }
    }
    return null;
  }

  async #obstacleInCopies(
    file: SurveyedFile,
    copies: Copies,
    evidence: Evidence,
  ): Promise<Obstacle | null> {
    const { reason, copies: states } = await safetyOf(copies, file);
    if (reason !== null) {
      const targets = file.rule!.copies.filter((name) =>
        !states.some(({ target, state }) => target === name && state === "verified")
      );
      return { kind: "lacks copy", targets, reason };
    }
    if (evidence === "records") return null;
    const proofs = await this.#proofs();
    let doubt = await proofs.findCopies(file);
    if (evidence === "data") {
      doubt ??= await (await this.rereads()).doubtAbout(file) ?? await proofs.readShared(file);
    }
    return doubt && { kind: "lacks copy", targets: [doubt.target], reason: doubt.reason };
  }
}
