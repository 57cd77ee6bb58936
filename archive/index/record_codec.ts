/**
 * Records as the index stores them: about 100 bytes for a file whose line of JSON has 600. Only the
 * index reads these bytes, so they may change with `INDEX_VERSION`.
 *
 * Invariant: decoding gives the record back, apart from the order of its attributes.
 */

import type { InodeRecord, StoredTime } from "../catalog/record.ts";
import { PREFIX } from "../state/home.ts";
import { packTag } from "../state/stamp.ts";

/** Bits of the first byte. Without `COMPACT` the rest is the record's JSON. */
const COMPACT = 1, HAS_STAMP = 2, HAS_ONLY_A_NAME = 4;
/** The stamp of a file that is one piece without holes. */
const WHOLE_FILE =
  /^1 ([1-9]\d{0,14}|0) (\d+) \2 ([0-9a-f]{16}) ([1-9]\d{0,14}) \2 ([0-9a-f]{64})$/;
const ID_BYTES = 8, SHA256_BYTES = 32;
/** Numbers below it can be subtracted and doubled exactly. */
const LARGEST = 2 ** 50;
/** For all numbers and the stamp, and for most texts too. */
const SCRATCH_BYTES = 4096;

type Rest = Pick<InodeRecord, "links" | "xattrs" | "rdev" | "project" | "retention" | "target">;

class Cursor {
  at = 0;

  constructor(readonly bytes: Uint8Array) {}

  putNumber(value: number): void {
    for (; value >= 128; value = Math.floor(value / 128)) this.bytes[this.at++] = value % 128 | 128;
    this.bytes[this.at++] = value;
  }

  number(): number {
    for (let value = 0, scale = 1;; scale *= 128) {
      const byte = this.bytes[this.at++];
      value += (byte & 127) * scale;
      if (!(byte >= 128)) return value;
    }
  }

  /** As its difference from `base`, which is mostly small. */
  putTime(time: StoredTime, base: StoredTime): void {
    for (const i of [0, 1]) {
      const step = time[i] - base[i];
      this.putNumber(step < 0 ? -2 * step - 1 : 2 * step);
    }
  }

  time([sec, nsec]: StoredTime): StoredTime {
    const step = (n: number) => n % 2 === 0 ? n / 2 : -(n + 1) / 2;
    return [sec + step(this.number()), nsec + step(this.number())];
  }

  putHex(text: string): void {
    this.at += this.bytes.subarray(this.at).setFromHex(text).written;
  }

  hex(bytes: number): string {
    return this.bytes.subarray(this.at, this.at += bytes).toHex();
  }
}

const scratch = new Uint8Array(SCRATCH_BYTES);
const encoder = new TextEncoder(), decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const EPOCH: StoredTime = [0, 0];

/** Files follow each other by pack, and making a tag takes a big integer. */
let lastTag = { pack: "", name: "" };
function tagOf(pack: string): string {
  if (lastTag.pack !== pack) lastTag = { pack, name: packTag(pack) };
  return lastTag.name;
}

/** The usual stamp and its tag, and the other attributes. */
function splitStamp({ xattrs, version, size }: InodeRecord) {
  const piece = xattrs.find(([name]) => name === PREFIX + version);
  const stamp = piece === undefined ? null : WHOLE_FILE.exec(piece[1]);
  const tag = stamp?.[2] === `${size}`
    ? xattrs.find(([name, value]) => name === tagOf(stamp[3]) && value === stamp[2])
    : undefined;
  if (tag === undefined) return { stamp: null, others: xattrs };
  return { stamp, others: xattrs.filter((pair) => pair !== piece && pair !== tag) };
}

function withText({ bytes, at }: Cursor, text: string): Uint8Array {
  const room = 3 * text.length, all = room > bytes.length - at ? new Uint8Array(at + room) : bytes;
  if (all !== bytes) all.set(bytes.subarray(0, at));
  return all.slice(0, at + encoder.encodeInto(text, all.subarray(at)).written);
}

/** Without its inode number. */
export function encodeRecord(record: InodeRecord): Uint8Array {
  const { mode, uid, gid, size, atime, mtime, ctime, crtime, links } = record;
  const out = new Cursor(scratch), version = Number(record.version);
  const numbers = [size, version, atime[0], mtime[0], ctime[0], crtime[0]];
  if (numbers.some((n) => Math.abs(n) >= LARGEST)) {
    out.putNumber(0);
    return withText(out, JSON.stringify(record));
  }
  const { stamp, others } = splitStamp(record), { rdev, project, retention, target } = record;
  const hasOnlyAName = links.length === 1 && links[0][1].isWellFormed() && others.length === 0 &&
    (rdev ?? project ?? retention ?? target) === undefined;
  out.putNumber(COMPACT | (stamp ? HAS_STAMP : 0) | (hasOnlyAName ? HAS_ONLY_A_NAME : 0));
  for (const n of [mode, uid, gid, size, version]) out.putNumber(n);
  out.putTime(mtime, EPOCH);
  for (const time of [atime, ctime, crtime]) out.putTime(time, mtime);
  if (stamp !== null) {
    const [, dataSeq, , pack, at, sha256] = stamp;
    out.putNumber(+dataSeq);
    out.putNumber(+at);
    out.putHex(pack + sha256);
  }
  if (!hasOnlyAName) {
    const rest: Rest = { links, xattrs: others, rdev, project, retention, target };
    return withText(out, JSON.stringify(rest));
  }
  out.putNumber(links[0][0]);
  return withText(out, links[0][1]);
}

export function decodeRecord(ino: number, bytes: Uint8Array): InodeRecord {
  const from = new Cursor(bytes);
  const flags = from.number(), text = () => decoder.decode(bytes.subarray(from.at));
  if ((flags & COMPACT) === 0) return JSON.parse(text());
  const mode = from.number(), uid = from.number(), gid = from.number();
  const size = from.number(), version = `${from.number()}`, mtime = from.time(EPOCH);
  const atime = from.time(mtime), ctime = from.time(mtime), crtime = from.time(mtime);
  const xattrs: [string, string][] = [];
  if (flags & HAS_STAMP) {
    const dataSeq = from.number(), at = from.number();
    const pack = from.hex(ID_BYTES), sha256 = from.hex(SHA256_BYTES);
    xattrs.push(
      [tagOf(pack), `${size}`],
      [PREFIX + version, `1 ${dataSeq} ${size} ${size} ${pack} ${at} ${size} ${sha256}`],
    );
  }
  const fields = { ino, mode, uid, gid, size, version, atime, mtime, ctime, crtime };
  if (flags & HAS_ONLY_A_NAME) return { ...fields, links: [[from.number(), text()]], xattrs };
  const rest: Rest = JSON.parse(text());
  return { ...fields, ...rest, xattrs: [...xattrs, ...rest.xattrs] };
}
