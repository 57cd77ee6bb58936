/**
 * `scoutfs archive compare`, for root and ordinary users: may an original be deleted?
 *
 * Invariants:
 * - What cannot be read or judged is a failure, and so is a file that changes meanwhile.
 * - No data of the volume is read, so nothing is staged.
 */

import { survivable } from "../../archive/base/errors.ts";
import { MOST_INODES, type ShownSafety } from "../../archive/service/query/question.ts";
import { OriginalReader } from "../../archive/transfer/read/original.ts";
import { isDirectory, isFile } from "../../archive/stored/state/inodes.ts";
import { inThreads } from "../../archive/stored/targets/hashing/hashers.ts";
import { EINVAL, ENOENT, ENOSYS, ENOTTY, EOPNOTSUPP, ESTALE } from "../../format/errno.ts";
import { O_NOFOLLOW, O_PATH, S_IFLNK, S_IFMT } from "../../format/linux.ts";
import { jsonText, textOfBytes } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { nullFor } from "../../fs/live/descriptor.ts";
import { type LiveFile, openFile } from "../../fs/live/file.ts";
import { entriesOf } from "../../fs/live/names.ts";
import type { Stat } from "../../fs/live/stat.ts";
import { O_RDONLY } from "../../fs/sys/libc.ts";
import { askSafety } from "../../archive/host/client/ask.ts";
import { safetyRows } from "./file_lines.ts";
import { stampOfOpen } from "../../archive/host/client/open_stamp.ts";
import { amountText } from "./progress.ts";
import type { Report } from "./report.ts";

/** The judge is asked again after so much was read, so that its word is recent. */
const BATCH_BYTES = 16 * 2 ** 30;
const LINK_BYTES = 4096;

interface Pair {
  readonly original: string;
  readonly path: string;
  /** On the command line, where links are followed. */
  readonly isNamed: boolean;
}

/** Regular files of one size. `stat` is the volume's, from before the judge was asked. */
interface Files extends Pair {
  readonly stat: Stat;
  readonly dataVersion: bigint;
}

type Result = "equal" | "missing" | "different" | "unsafe" | "failed";
type Finding = readonly [Result, reason: string | null];

const open = (path: string, { isNamed }: Pair): Promise<LiveFile> =>
  openFile(path, { flags: O_PATH | (isNamed ? 0 : O_NOFOLLOW), blocking: true });

const stateOf = ({ exactIno, size, mtime, ctime }: Stat): string =>
  JSON.stringify([`${exactIno}`, size, mtime, ctime]);

async function targetOf(link: LiveFile): Promise<string> {
  const bytes = new Uint8Array(LINK_BYTES);
  return textOfBytes(
    bytes.subarray(0, await link.call("readlinkat", link.fd, "", bytes, bytes.length)),
  );
}

/** Null if it has all its copies. A rule that asks for none makes no file safe to delete elsewhere. */
function shortfallOf(known: ShownSafety | undefined): string | null {
  if (known === undefined) return "its copies are not known";
  const { safety, copies } = safetyRows(known);
  if (safety !== null) return `${safety}; copies: ${copies}`;
  return known.copies.some(({ state }) => state === "verified") ? null : "no rule copies it";
}

class Comparison {
  readonly #reader = new OriginalReader(inThreads);
  readonly #counts = { equal: 0, missing: 0, different: 0, unsafe: 0, failed: 0 };
  readonly #waiting: Files[] = [];
  #waitingBytes = 0;
  #equalBytes = 0;

  /** `device` is the volume's. */
  constructor(
    private readonly report: Report,
    private readonly top: string,
    private readonly device: number,
  ) {}

  async visit(pair: Pair): Promise<void> {
    const found = await this.#look(pair).catch(failed);
    if (found === "directory") await this.#descend(pair);
    else if ("stat" in found) await this.#queue(found);
    else this.#tell(pair, found, 0);
  }

  async #look(pair: Pair): Promise<Finding | Files | "directory"> {
    await using original = await open(pair.original, pair);
    await using archived = await open(pair.path, pair).catch(nullFor(ENOENT));
    if (archived === null) return ["missing", "it does not exist"];
    const theirs = await original.stat(), stat = await archived.stat();
    if (stat.device !== this.device) return ["failed", "it is on another filesystem"];
    if (theirs.device === stat.device && theirs.ino === stat.ino) {
      return ["failed", "it is the original itself"];
    }
    if ((theirs.mode ^ stat.mode) & S_IFMT) return ["different", "it has another type"];
    if (isDirectory(stat)) return "directory";
    if (isFile(stat)) {
      if (theirs.size !== stat.size) return ["different", "it has another size"];
      await using file = await archived.reopen(O_RDONLY);
      return { ...pair, stat, dataVersion: (await file.statMore()).dataVersion };
    }
    const isSame = (stat.mode & S_IFMT) === S_IFLNK
      ? await targetOf(original) === await targetOf(archived)
      : theirs.rdev === stat.rdev;
    return isSame ? ["equal", null] : ["different", "it leads elsewhere"];
  }

  async #descend(pair: Pair): Promise<void> {
    for await (const name of this.#namesIn(pair)) {
      const [original, path] = [pair.original, pair.path].map((dir) =>
        `${dir.replace(/\/+$/, "")}/${name}`
      );
      await this.visit({ original, path, isNamed: false });
    }
  }

  async *#namesIn(pair: Pair): AsyncIterable<string> {
    try {
      await using dir = await openFile(pair.original, { blocking: true });
      for await (const entries of entriesOf(dir)) yield* entries.map(({ name }) => name);
    } catch (e) {
      this.#tell(pair, failed(e), 0);
    }
  }

  async #queue(files: Files): Promise<void> {
    this.#waitingBytes += files.stat.size;
    if (this.#waiting.push(files) === MOST_INODES || this.#waitingBytes > BATCH_BYTES) {
      await this.flush();
    }
  }

  /** Without a judge it ends the comparison, since no file could pass. */
  async flush(): Promise<void> {
    const all = this.#waiting.splice(0), inos = all.map(({ stat }) => stat.ino);
    if (all.length === 0) return;
    this.#waitingBytes = 0;
    const { judged, failure } = await askSafety(this.report, this.top, inos);
    if (failure) throw new FsError(failure.errno, `copies are not known: ${failure.message}`);
    for (const files of all) {
      const finding = await this.#read(files, shortfallOf(judged.get(files.stat.ino))).catch(
        failed,
      );
      this.#tell(files, finding, files.stat.size);
    }
  }

  async #read(files: Files, shortfall: string | null): Promise<Finding> {
    await using theirs = await open(files.original, files);
    await using ours = await open(files.path, files);
    const before = await theirs.stat(), { size, ino } = files.stat;
    if (!isFile(before) || before.size !== size || (await ours.stat()).ino !== ino) throw changed();
    await using original = await theirs.reopen(O_RDONLY);
    await using archived = await ours.reopen(O_RDONLY);
    // Reading it would stage it.
    if (before.device === this.device && (await original.statMore()).offlineBlocks > 0) {
      return ["failed", "the original is offline"];
    }
    const stamp = await stampOfOpen(archived);
    if (stamp?.size !== size) return ["unsafe", shortfall ?? "it has no copy yet"];
    const isEqual = await this.#reader.matches(original, archived, stamp.pieces);
    if (stateOf(await original.stat()) !== stateOf(before)) throw changed();
    if ((await archived.statMore()).dataVersion !== files.dataVersion) throw changed();
    if (!isEqual) return ["different", "it has other contents"];
    return shortfall === null ? ["equal", null] : ["unsafe", shortfall];
  }

  #tell({ original, path }: Pair, [result, reason]: Finding, bytes: number): void {
    const { report } = this;
    this.#counts[result]++;
    if (result === "equal") this.#equalBytes += bytes;
    report.result({
      ...jsonText("original", original),
      ...jsonText("path", path),
      bytes,
      result,
      reason,
    });
    if (result !== "equal") report.problem(`${path}: ${reason}`);
  }

  sumUp(): void {
    const { equal: files, ...others } = this.#counts, bytes = this.#equalBytes;
    const rest = Object.entries(others).filter(([, n]) => n > 0).map(([what, n]) => `${n} ${what}`);
    const good = `${amountText({ files, bytes })} equal, with all copies`;
    this.report.result(null, [good, ...rest].join("; "));
  }
}

const changed = (): FsError => new FsError(ESTALE, "it or its original has changed meanwhile");
const failed = (e: unknown): Finding => ["failed", survivable(e).message];

async function volumeDevice(path: string): Promise<number> {
  await using found = await openFile(path, { flags: O_PATH, blocking: true });
  const stat = await found.stat();
  await using file = isFile(stat) || isDirectory(stat) ? await found.reopen(O_RDONLY) : null;
  if (await file?.statMore().catch(nullFor(ENOTTY, EINVAL, ENOSYS, EOPNOTSUPP))) return stat.device;
  throw new FsError(EINVAL, `'${path}' is no file or directory of a ScoutFS volume`);
}

export async function compare(report: Report, original: string, path: string): Promise<void> {
  const comparison = new Comparison(report, path, await volumeDevice(path));
  await comparison.visit({ original, path, isNamed: true });
  await comparison.flush();
  comparison.sumUp();
}
