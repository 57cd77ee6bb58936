/**
 * Asks the targets whether a file's copies are still there and still good. obstacle.ts calls this
 * before a release, because copies/safety.ts knows only the packs' records.
 *
 * Invariant: data that a version shares with earlier versions was verified only when it was first
 * stored. So before the version's first release, that data is read again from each copy that needs
 * neither a cartridge nor a thaw. If there is no such copy, it is read from one tape, unless the
 * file is partly offline.
 */

import { LOCAL_PREFIX } from "../../../format/archive_names.ts";
import { DamageError, isColdFailure, rethrowIfFatal } from "../../base/errors.ts";
import { memberOf } from "../../stored/pack/editions.ts";
import type { Piece } from "../../stored/pack/manifest.ts";
import { isAtHand } from "../../base/target.ts";
import type { Agent } from "../../agent.ts";
import type { Copies } from "../../stored/copies/copies.ts";
import type { CopyLocation } from "../../stored/copies/listing.ts";
import { PackReader } from "../../stored/copies/pack_reader.ts";
import type { SurveyedFile } from "../../stored/copies/survey.ts";
import { changeAll } from "../../stored/state/inodes.ts";
import type { PackRecord } from "../../stored/state/pack_records.ts";
import type { Stamp } from "../../stored/state/stamp.ts";
import { nullFor } from "../../../fs/io/errors.ts";
import { ENOSPC } from "../../../format/errno.ts";
import { readPieceBack } from "../read/piece.ts";

/** The attribute that names the version whose shared pieces have been read back. */
const READ_BACK = `${LOCAL_PREFIX}shared`;

export const keyOf = ({ pack, at }: Piece): string => `${pack} ${at}`;

/**
 * Returns the whole stored pieces (tar members) that `slices` are parts of, without duplicates and
 * sorted by pack and offset. The caller reads these pieces whole, because verifying and repacking
 * treat a piece with any damage as bad.
 */
function membersOf(slices: readonly Piece[]): Piece[] {
  const members = new Map(slices.map(memberOf).map((one) => [keyOf(one), one]));
  return [...members.values()].sort((a, b) => a.pack.localeCompare(b.pack) || a.at - b.at);
}

const versionOf = ({ dataSeq, dataVersion }: Stamp): string => `${dataSeq} ${dataVersion}`;

/** Returns the stored pieces that the file's release has yet to read back. */
export const unreadShared = ({ info, stamp }: SurveyedFile): Piece[] =>
  stamp === null || info.xattrs.get(READ_BACK) === versionOf(stamp)
    ? []
    : membersOf(stamp.pieces.filter(({ within }) => within));

/** A copy that could not be confirmed. */
export interface Doubt {
  readonly target: string;
  readonly reason: string;
}

/**
 * Checks the pack's copy on one target, by default by its size. Returns null if the copy is good,
 * and marks a damaged copy as bad.
 */
export const doubtAbout = (
  copies: Copies,
  name: string,
  record: PackRecord,
  check?: (copy: CopyLocation) => Promise<unknown>,
): Promise<Doubt | null> =>
  new PackReader(copies).requireCopy(record, name, check).then(
    () => null,
    (e) => ({
      target: name,
      reason: e instanceof DamageError ? `its copy on ${name} is bad` : rethrowIfFatal(e).message,
    }),
  );

/**
 * Checks files' copies before a release. The records must show every copy that a file's rule asks
 * for as verified. Results are cached for each target and pack, so create a new instance for each
 * batch.
 */
export class Proofs {
  readonly #doubts = new Map<string, Doubt | null>();

  constructor(private readonly agent: Agent, private readonly copies: Copies) {}

  /** Asks the targets whether they still have the file's packs, with the recorded sizes. */
  async findCopies({ stamp, rule }: SurveyedFile): Promise<Doubt | null> {
    for (const record of await this.copies.packsOf(stamp!)) {
      for (const name of rule!.copies) {
        const id = `${record!.id} ${name}`;
        if (!this.#doubts.has(id)) {
          this.#doubts.set(id, await doubtAbout(this.copies, name, record!));
        }
        if (this.#doubts.get(id) !== null) return this.#doubts.get(id)!;
      }
    }
    return null;
  }

  /** Reads the data that the file shares with earlier versions, unless that was done before. */
  async readShared(file: SurveyedFile): Promise<Doubt | null> {
    const { agent, copies } = this, { info, stamp, rule } = file, members = unreadShared(file);
    if (members.length === 0) return null;
    const targets = rule!.copies.map((name) => agent.targets.get(name)!);
    const { ino, dataSeq, size } = info;
    const allBytes = targets.length * members.reduce((sum, { length }) => sum + length, 0);
    const onData = (length: number) => {
      agent.signal.throwIfAborted();
      // A whole check counts as half a reading, since it follows a copy that may have read twice.
      agent.progress.noteWorkOn({ ino, dataSeq, freeableBytes: size }, length / allBytes / 2);
    };
    const { failedChecks } = agent.progress, failed = failedChecks.get(ino);
    failedChecks.delete(ino);
    const noteFailed = (doubt: Doubt, piece: Piece): Doubt => {
      agent.progress.noteFailedCheck(ino, doubt.target, keyOf(piece));
      return doubt;
    };
    members.sort((a, b) =>
      Number(keyOf(b) === failed?.member) - Number(keyOf(a) === failed?.member)
    );
    targets.sort((a, b) => Number(b.name === failed?.target) - Number(a.name === failed?.target));
    // Skip tapes for a partly offline file. Its online data came from the copies, and its reader
    // must not wait for a cartridge.
    const tapes = targets.filter(({ readCost }) =>
      readCost === "cartridge" && info.offlineBlocks === 0
    );
    let areAllRead = true;
    for (const piece of members) {
      const record = (await copies.records.get(piece.pack))!;
      let wasRead = false, doubt: Doubt | null = null;
      const read = async (copy: CopyLocation) => {
        await readPieceBack({ ...copy, piece }, agent.hashers, onData);
        wasRead = true;
      };
      const readUnlessCold = (copy: CopyLocation) =>
        read(copy).catch((e: unknown) => {
          // Skip a copy that turns out to need a thaw. A bucket's lifecycle rule can make any pack
          // cold.
          if (!isColdFailure(e)) throw e;
        });
      for (const { name } of targets.filter(isAtHand)) {
        doubt ??= await doubtAbout(copies, name, record, readUnlessCold);
      }
      if (doubt !== null) return noteFailed(doubt, piece);
      // If no copy was read yet, try the tapes one after another, since a cartridge may be outside
      // its library.
      for (const { name } of tapes) {
        if (!wasRead) doubt = await doubtAbout(copies, name, record, read);
        if (doubt !== null && !copies.isVerified(name, await copies.records.get(piece.pack))) break;
      }
      if (doubt !== null) return noteFailed(doubt, piece);
      // If the piece has only cold copies, count it as read, because no later release would read
      // those copies either.
      areAllRead &&= wasRead || targets.every(({ readCost }) => readCost !== "cartridge");
    }
    if (!areAllRead) return null;
    await changeAll(agent.volume, [{ ino: info.ino, set: [[READ_BACK, versionOf(stamp!)]] }])
      .catch(nullFor(ENOSPC));
    return null;
  }
}
