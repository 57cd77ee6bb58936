/**
 * Sources that cannot be read where they lie: compressed tar files, zip files and standard input. The
 * system's programs turn each into a plain tar stream.
 */

import { Buffer } from "node:buffer";
import { EINVAL, ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { openFile } from "../../../fs/live/file.ts";
import { exactCommand } from "../../../fs/sys/programs.ts";
import { Bytes } from "../../base/bytes.ts";
import { DamageError } from "../../base/errors.ts";
import { TAR_BLOCK } from "../pack/tar.ts";
import { TO_READ } from "./directory.ts";
import { isHeader } from "./tar_headers.ts";

/** The decompressor has failed, so the bytes that it gave before may be wrong too. */
export class UnpackError extends DamageError {}

/** Each unpacks its standard input, in bounded memory. */
const DECOMPRESSORS: Readonly<Record<string, readonly string[]>> = {
  "1f8b": ["gzip", "-dc"],
  "1f9d": ["gzip", "-dc"],
  "425a68": ["bzip2", "-dc"],
  "fd377a585a00": ["xz", "-dc", "--memlimit=256MiB"],
  "28b52ffd": ["zstd", "-dcq"],
  "04224d18": ["lz4", "-dc"],
  "4c5a4950": ["lzip", "-dc"],
};
const ZIP = /^504b(0304|0506)/, ZIP64_LOCATOR = 0x504b0607;
/** As far as bsdtar looks for the central directory's end. */
const ZIP_TAIL_BYTES = 16384;

export const isTar = (head: Uint8Array): boolean =>
  head.length === TAR_BLOCK && (isHeader(head) || head.every((byte) => byte === 0));

const decompressorOf = (head: Uint8Array) =>
  Object.entries(DECOMPRESSORS).find(([magic]) => head.toHex().startsWith(magic))?.[1];

/** By its first block. */
export const isPacked = (head: Uint8Array): boolean =>
  !isTar(head) && (ZIP.test(head.toHex()) || decompressorOf(head) !== undefined);

export interface Stream {
  /** For messages. */
  readonly name: string;
  /** Null for a pipe. */
  readonly path: string | null;
  /** Of a file. */
  readonly size: number | null;
  /** It changes whenever the contents may have. */
  readonly identity: string;
  chunks(): AsyncIterable<Uint8Array>;
}

export interface OpenStream extends AsyncDisposable {
  /** They end with a `DamageError` if the program has found something wrong. */
  readonly tar: Bytes;
  /** The bytes that the source is known to have. */
  packedBytes(): number;
}

function start([program, ...args]: readonly string[], stdin: "piped" | "null", name: string) {
  try {
    const options = {
      stdin,
      stdout: "piped",
      stderr: "piped",
      env: { LC_ALL: "C.UTF-8" },
    } as const;
    return exactCommand(program, args, options).spawn();
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e;
    const where = program === "bsdtar" ? " (libarchive-tools on Debian)" : "";
    throw new FsError(ENOENT, `${name}: install ${program}${where}, which unpacks it`);
  }
}

async function* outputOf(child: Deno.ChildProcess, feeding?: Promise<unknown>) {
  const complaints = new Response(child.stderr).text();
  yield* child.stdout;
  const { success } = await child.status, unread = await feeding;
  if (unread instanceof FsError) throw unread;
  if (success) return;
  const [line] = (await complaints).replace(/Enter passphrase:\s*/g, "").trim().split("\n");
  throw new UnpackError(`it cannot be unpacked (${line.slice(0, 300)})`);
}

/** Throws if it is no tar stream, and no program makes one of it. */
export async function openStream(stream: Stream): Promise<OpenStream> {
  const { name, path } = stream, input = stream.chunks()[Symbol.asyncIterator]();
  let head = new Uint8Array(0), readBytes = 0;
  for (let next; head.length < TAR_BLOCK && !(next = await input.next()).done;) {
    const longer = new Uint8Array(head.length + next.value.length);
    longer.set(head);
    longer.set(next.value, head.length);
    head = longer;
  }
  async function* all() {
    readBytes = head.length;
    yield head;
    for (let next; !(next = await input.next()).done; readBytes += next.value.length) {
      yield next.value;
    }
  }
  const first = head.subarray(0, TAR_BLOCK), packedBytes = () => stream.size ?? readBytes;
  const close = async () => void await input.return?.();
  if (isTar(first)) return { tar: new Bytes(all()), packedBytes, [Symbol.asyncDispose]: close };
  const command = decompressorOf(first), isZip = ZIP.test(first.toHex());
  if (command === undefined && (!isZip || path === null)) {
    await close();
    const why = isZip
      ? "a zip file must be given by its name"
      : "it is no tar file and no zip file";
    throw new FsError(EINVAL, `${name}: ${why}`);
  }
  const stack = new AsyncDisposableStack();
  const run = (child: Deno.ChildProcess, feeding?: Promise<unknown>) =>
    stack.adopt(outputOf(stack.use(child), feeding), async (output) => void await output.return());
  const opened = (output: AsyncIterator<Uint8Array>) => (
    { tar: new Bytes(output), packedBytes, [Symbol.asyncDispose]: () => stack.disposeAsync() }
  );
  if (command !== undefined) {
    const child = start(command, "piped", name);
    // A program that has given up closes its pipe, and says why itself.
    return opened(run(child, ReadableStream.from(all()).pipeTo(child.stdin).catch((e) => e)));
  }
  await close();
  await requireZipDirectory(path!);
  const bsdtar = (...args: string[]) => start(["bsdtar", ...args], "null", name);
  const converted = run(bsdtar("-cPf", "-", "--format=pax", `@${path}`));
  return opened((async function* () {
    yield* converted;
    // While it converts, bsdtar passes over a wrong CRC in silence.
    for await (const _ of run(bsdtar("-xOf", path!)));
  })());
}

/** Without its central directory, bsdtar would take the file for a stream and invent all modes. */
async function requireZipDirectory(path: string): Promise<void> {
  await using file = await openFile(path, { flags: TO_READ, blocking: true });
  const { size } = await file.stat(), from = Math.max(0, size - ZIP_TAIL_BYTES);
  const tail = Buffer.alloc(size - from);
  await file.read(tail, from);
  const at = tail.lastIndexOf("PK\x05\x06");
  const isWhole = at >= 0 && at + 22 <= tail.length &&
    // Or it is the end of a zip file that is stored in this one.
    (tail.readUInt32LE(at + 12) + tail.readUInt32LE(at + 16) === from + at ||
      at >= 20 && tail.readUInt32BE(at - 20) === ZIP64_LOCATOR);
  if (!isWhole) throw new FsError(EINVAL, `${path}: the zip file lacks its end: it may be cut off`);
}
