/** The part of `scoutfs archive status` that shows what is using the space on the data device. */

import { type Holding, spaceStatus } from "../../archive/service/status/space_status.ts";
import type { ArchiveStatus } from "../../archive/service/status/status.ts";
import { rethrowIfFatal } from "../../archive/base/errors.ts";
import type { SpaceHolder } from "../../archive/stored/tree/holders.ts";
import type { Archive } from "../../archive/stored/state/home.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { formatSize } from "../terminal/sizes.ts";
import { accountName } from "./accounts.ts";
import { counted } from "./progress.ts";

/** The text names this many owners for each kind of use. */
const NAMED_OWNERS = 3;

const WORDS: Record<SpaceHolder, string> = {
  no_copies: "under a rule without copies",
  uncopied: "not copied yet",
  copied: "copied, to be released",
  pinned: "pinned",
  kept_by_rule: "kept online by a rule",
  damaged: "damaged",
  open_for_writing: "open for writing",
  unlinked: "open without a name",
  archive: "in the archive's directory",
  unwritten: "preallocated within files",
  behind_end: "preallocated behind ends",
};

export interface ShownHolders {
  readonly rows: string[][];
  /** Builds the JSON only on demand, because that looks up the name of every owner. */
  json(): object | null;
}

const line = (bytes: number, what: string): string => `${formatSize(bytes).padStart(10)}  ${what}`;

function kindLine({ kind, bytes, owners }: Holding): string {
  const named = owners.slice(0, NAMED_OWNERS)
    .map(({ uid, bytes }) => `${printable(accountName("user", uid))} ${formatSize(bytes)}`);
  const more = owners.length - named.length;
  if (more > 0) named.push(counted(more, "other"));
  return line(bytes, `${WORDS[kind]}: ${named.join(", ")}`);
}

const kindJson = (holding: Holding) => ({
  ...holding,
  owners: holding.owners.map((owner) => ({ user: accountName("user", owner.uid), ...owner })),
});

export const unknownHolders = (problem: string): ShownHolders => (
  { rows: [["  held by", `unknown: ${problem}`]], json: () => ({ problem }) }
);

/**
 * Finds out what is using the space. Unless the user asked for that (`isAsked`), this is done only
 * if the data device is full enough for files to be released, and if this host's index of the tree
 * can be updated quickly.
 */
export async function shownHolders(
  archive: Archive,
  { space: { total, free }, settings }: ArchiveStatus,
  isAsked: boolean,
): Promise<ShownHolders> {
  if (!isAsked && total - free < settings.releaseAbove * total) {
    return {
      rows: [],
      json: () => null,
    };
  }
  const status = isAsked
    ? await spaceStatus(archive)
    : await spaceStatus(archive, { ifCheap: true }).catch(rethrowIfFatal);
  if (status instanceof FsError) return unknownHolders(status.message);
  const { kinds, otherBytes, isPartial } = status;
  const lines = [...kinds.map(kindLine), line(otherBytes, "other")];
  if (isPartial) lines.push("more may be pinned or not copied yet: too many files wait");
  return {
    rows: lines.map((text, i) => [i === 0 ? "  held by" : "", text]),
    json: () => ({ ...status, kinds: kinds.map(kindJson), problem: null }),
  };
}
