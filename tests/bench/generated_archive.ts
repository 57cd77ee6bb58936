/**
 * Adds generated points and packs to a real archive on a directory, so that it is as large as that of a
 * site. The files are only in the catalog and the packs are empty, but the volume has their records.
 *
 * Half of the files come with the first generated point, and the rest with the others. Each of those
 * also deletes a file.
 */

import { hash as hashOnce } from "node:crypto";
import { dirname } from "node:path";
import { ROOT_INO } from "../../format/constants.ts";
import { S_IFDIR, S_IFREG } from "../../format/linux.ts";
import { bytesOfText } from "../../format/text.ts";
import type { WholeInode } from "../../fs/live/volume.ts";
import { type PointHead, POINTS, segmentKey } from "../../archive/catalog/documents.ts";
import { InodeSet } from "../../archive/catalog/inode_set.ts";
import { encodeDocument, encodeSegment, type Segment } from "../../archive/catalog/objects.ts";
import { type InodeRecord, timeOf } from "../../archive/catalog/record.ts";
import { packKey } from "../../archive/pack/manifest.ts";
import { type Archive, PREFIX, PRIVATE_DIRECTORY } from "../../archive/state/home.ts";
import { ensure } from "../../archive/state/inodes.ts";
import { packTag } from "../../archive/state/stamp.ts";

export interface Shape {
  readonly files: number;
  readonly packs: number;
  readonly points: number;
}

/** Far above the volume's own inodes. */
const FIRST_INO = 2 ** 32;
const FILE_BYTES = 100_000_000, PER_DIRECTORY = 100, SEGMENT_CHARS = 1 << 20;

/** Such as `generated/12/345/IMG_0001234567.dat`. */
export function generatedPath(nr: number): string {
  const dir = Math.floor(nr / PER_DIRECTORY);
  return `generated/${Math.floor(dir / 1000)}/${dir % 1000}/IMG_${`${nr}`.padStart(10, "0")}.dat`;
}

const hash = (text: string): string => hashOnce("sha256", text);

class Generator {
  #nextIno = FIRST_INO;
  #files = 0;
  #pack = { id: "", tag: "" };
  readonly #dirs = new Map<string, number>([["", ROOT_INO]]);
  readonly #lines: string[] = [];
  readonly #packInodes: WholeInode[] = [];
  readonly #folders = new Map<string, number>();
  #chars = 0;
  #point = { id: "", records: [] as Segment[], inodes: new InodeSet(), segments: 0 };

  constructor(
    private readonly archive: Archive,
    private readonly directory: string,
    private readonly shape: Shape,
    private readonly targetId: string,
  ) {}

  /** Returns the head of the last point, and its number. */
  async run(head: PointHead, nr: number): Promise<[PointHead, number]> {
    const { files, points } = this.shape;
    for (let i = 0, doomed = 0; i < points; i++, nr++) {
      const id = hash(`point ${i}`).slice(0, 16), deleted = new InodeSet();
      this.#point = { id, records: [], inodes: new InodeSet(), segments: 0 };
      if (doomed > 0) deleted.add(doomed);
      doomed = 0;
      while (this.#files < files / 2 * (1 + i / (points - 1))) doomed = await this.#addFile();
      this.#flush();
      const [inodes, ended] = [this.#point.inodes, deleted]
        .map((set) => [...set.encode().map((plain) => this.#segment(plain))]);
      head = {
        ...{ ...head, id, serial: head.serial + 1, time: head.time + 1, census: false },
        ...{ previous: { nr, id: head.id }, records: this.#point.records },
        ...{ inodes: [...inodes, ...ended], deleted: ended.length },
      };
      this.#store(POINTS.key(nr + 1), encodeDocument(head));
    }
    await this.#makePackInodes();
    return [head, nr];
  }

  async #addFile(): Promise<number> {
    const nr = this.#files++, { files, packs } = this.shape, perPack = Math.ceil(files / packs);
    if (nr % perPack === 0) await this.#addPack(Math.min(perPack, files - nr));
    const { id, tag } = this.#pack, size = FILE_BYTES + nr % 1000, path = generatedPath(nr);
    const at = 1024 + nr % perPack * (FILE_BYTES + 2048);
    const sha256 = hash(path);
    const stamp = `1 ${nr >> 12} ${size} ${size} ${id} ${at} ${size} ${sha256}`;
    return this.#record(path, S_IFREG | 0o644, size, [[tag, `${size}`], [`${PREFIX}1`, stamp]]).ino;
  }

  async #addPack(pieces: number): Promise<void> {
    const sum = hash(`pack ${this.#files}`), id = sum.slice(0, 16), { archive } = this;
    const [name] = archive.targets.keys(), key = packKey(id);
    const facts = { id, size: pieces * (FILE_BYTES + 2048), seal: sum, targets: [name], pieces };
    const xattrs: [string, string][] = [
      [`${PREFIX}pack`, JSON.stringify(facts)],
      [
        `${PREFIX}copy.${this.targetId}`,
        JSON.stringify({ key, state: "verified", at: Date.now() }),
      ],
    ];
    this.#pack = { id, tag: packTag(id) };
    this.#store(key, new Uint8Array());
    const record = this.#record(
      `generated-packs/${id.slice(0, 2)}/${id}`,
      S_IFREG | 0o600,
      0,
      xattrs,
    );
    const time = timeOf(record.mtime), link = { parent: await this.#folder(id), name: id };
    const times = { atime: time, mtime: time, ctime: time, crtime: time };
    const fields = { mode: record.mode, uid: 0, gid: 0, project: 0n, retention: true };
    const inode = { ...fields, ...times, link, offline: undefined, xattrs };
    if (this.#packInodes.push(inode) === 256) await this.#makePackInodes();
  }

  async #folder(id: string): Promise<number> {
    const { volume, home } = this.archive, name = id.slice(0, 2);
    if (!this.#folders.has(name)) {
      const parent = await ensure(volume, { parent: home.ino, name: "packs" }, PRIVATE_DIRECTORY);
      this.#folders.set(name, await ensure(volume, { parent, name }, PRIVATE_DIRECTORY));
    }
    return this.#folders.get(name)!;
  }

  async #makePackInodes(): Promise<void> {
    for (const made of await this.archive.volume.make(this.#packInodes.splice(0))) {
      if (typeof made !== "number") throw made ?? new Error("the mount makes no inodes in batches");
    }
  }

  #record(path: string, mode: number, size: number, xattrs: InodeRecord["xattrs"]): InodeRecord {
    const cut = path.lastIndexOf("/"), above = path.slice(0, Math.max(0, cut));
    if (!this.#dirs.has(above)) {
      this.#dirs.set(above, this.#record(above, S_IFDIR | 0o755, 0, []).ino);
    }
    const ino = this.#nextIno++, sec = 1_700_000_000 + Math.floor(this.#files / 10);
    const time = (salt: number) => [sec + salt, (ino * 7919 + salt * 104_729_331) % 1e9] as const;
    const record: InodeRecord = {
      ...{ ino, mode, uid: 1000 + ino % 7, gid: 1000, size, version: size > 0 ? "1" : "0" },
      ...{ atime: time(0), mtime: time(1), ctime: time(1), crtime: time(0) },
      ...{ links: [[this.#dirs.get(above)!, path.slice(cut + 1)] as const], xattrs },
    };
    const line = `${JSON.stringify(record)}\n`;
    this.#point.inodes.add(ino);
    this.#lines.push(line);
    if ((this.#chars += line.length) >= SEGMENT_CHARS) this.#flush();
    return record;
  }

  #flush(): void {
    if (this.#lines.length === 0) return;
    this.#point.records.push(this.#segment(bytesOfText(this.#lines.splice(0).join(""))));
    this.#chars = 0;
  }

  #segment(plain: Uint8Array): Segment {
    const [segment, bytes] = encodeSegment(
      segmentKey(this.#point.id, this.#point.segments++),
      plain,
    );
    this.#store(segment.key, bytes);
    return segment;
  }

  #store(key: string, bytes: Uint8Array): void {
    Deno.mkdirSync(dirname(`${this.directory}/${key}`), { recursive: true });
    Deno.writeFileSync(`${this.directory}/${key}`, bytes);
  }
}

/** `archive` has a point, and its only target is `directory`. */
export async function generate(archive: Archive, directory: string, shape: Shape): Promise<void> {
  const { home, targets, volume } = archive, [[name, target]] = targets;
  const targetId = (await home.get(`target.${name}`))!,
    tip = (await home.get(`chain.${targetId}`))!;
  const generator = new Generator(archive, directory, shape, targetId);
  const [{ id, serial }, nr] = await generator.run(await POINTS.read(target, tip.nr), tip.nr);
  await home.set(`begun.${targetId}.${nr}.${id}`, Date.now());
  await home.set("catalog.serial", serial);
  await volume.sync();
  // The generated points have the records of the packs already.
  await home.set(`chain.${targetId}`, { ...tip, nr, id, serial, seq: await volume.committedSeq() });
  await volume.sync();
}
