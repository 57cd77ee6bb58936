/**
 * Adds generated points and packs to a real archive on a directory, so that it is as large as that of a
 * site. The files are only in the catalog and the packs are empty, but the volume has their records.
 *
 * Half of the files come with the first generated point, and the rest with the others. Each of those
 * also deletes a file. All lie below two directories that the volume really has: a name that the root
 * lacks would make the next real point delete them.
 */

import { hash as hashOnce } from "node:crypto";
import { dirname } from "node:path";
import { S_IFDIR, S_IFREG } from "../../format/linux.ts";
import { bytesOfText } from "../../format/text.ts";
import type { WholeInode } from "../../fs/live/volume.ts";
import { type PointHead, POINTS, segmentKey } from "../../archive/stored/catalog/documents.ts";
import { InodeSet } from "../../archive/stored/catalog/inode_set.ts";
import {
  encodeDocument,
  encodeSegment,
  type Segment,
} from "../../archive/stored/catalog/objects.ts";
import { packKey } from "../../archive/stored/pack/manifest.ts";
import { type Archive, PREFIX, PRIVATE_DIRECTORY } from "../../archive/stored/state/home.ts";
import { ensure } from "../../archive/stored/state/inodes.ts";
import { packTag } from "../../archive/stored/state/stamp.ts";

export interface Shape {
  readonly files: number;
  readonly packs: number;
  readonly points: number;
}

export const TOP_DIRECTORIES = ["generated", "generated-packs"];

/** Far above the volume's own inodes. */
const FIRST_INO = 2 ** 32;
const FILE_BYTES = 100_000_000, PER_DIRECTORY = 100, SEGMENT_CHARS = 1 << 20;

function directoryOf(nr: number): string {
  const dir = Math.floor(nr / PER_DIRECTORY);
  return `generated/${Math.floor(dir / 1000)}/${dir % 1000}`;
}

const nameOf = (nr: number): string => `IMG_${`${nr}`.padStart(10, "0")}.dat`;

/** Such as `generated/12/345/IMG_0001234567.dat`. */
export const generatedPath = (nr: number): string => `${directoryOf(nr)}/${nameOf(nr)}`;

const hash = (text: string): string => hashOnce("sha256", text);

const SUM_DIGITS = 64;
let digits = "", usedDigits = 0;

/** A checksum for each file would take as long as all the rest. */
function randomSum(): string {
  if (usedDigits === digits.length) {
    [digits, usedDigits] = [crypto.getRandomValues(new Uint8Array(1 << 16)).toHex(), 0];
  }
  return digits.slice(usedDigits, usedDigits += SUM_DIGITS);
}

class Generator {
  #nextIno = FIRST_INO;
  #files = 0;
  #parent = 0;
  #pack = { id: "", tag: "" };
  readonly #lines: string[] = [];
  readonly #packInodes: WholeInode[] = [];
  readonly #folders = new Map<string, number>();
  /** The directories of the target that exist. */
  readonly #made = new Set<string>();
  #chars = 0;
  /** Of the point that is being generated, in milliseconds. */
  #time = 0;
  #point = { id: "", records: [] as Segment[], inodes: new InodeSet(), segments: 0 };

  constructor(
    private readonly archive: Archive,
    private readonly directory: string,
    private readonly shape: Shape,
    private readonly targetId: string,
    /** The inodes of the directories so far, by path. */
    private readonly dirs: Map<string, number>,
  ) {}

  /** Returns the head of the last point, and its number. */
  async run(head: PointHead, nr: number): Promise<[PointHead, number]> {
    const { files, packs, points } = this.shape, perPack = Math.ceil(files / packs);
    for (let i = 0, doomed = 0; i < points; i++, nr++) {
      const id = hash(`point ${i}`).slice(0, 16), deleted = new InodeSet();
      this.#point = { id, records: [], inodes: new InodeSet(), segments: 0 };
      this.#time = head.time + 1;
      if (doomed > 0) deleted.add(doomed);
      doomed = 0;
      while (this.#files < files / 2 * (1 + i / (points - 1))) {
        if (this.#files % perPack === 0) {
          await this.#addPack(Math.min(perPack, files - this.#files));
        }
        doomed = this.#addFile(perPack);
      }
      this.#flush();
      const [inodes, ended] = [this.#point.inodes, deleted]
        .map((set) => [...set.encode().map((plain) => this.#segment(plain))]);
      head = {
        ...{ ...head, id, serial: head.serial + 1, time: this.#time, census: false },
        ...{ previous: { nr, id: head.id }, records: this.#point.records },
        ...{ inodes: [...inodes, ...ended], deleted: ended.length },
      };
      this.#store(POINTS.key(nr + 1), encodeDocument(head));
    }
    await this.#makePackInodes();
    return [head, nr];
  }

  #addFile(perPack: number): number {
    const nr = this.#files++;
    const { id, tag } = this.#pack, size = FILE_BYTES + nr % 1000;
    const at = 1024 + nr % perPack * (FILE_BYTES + 2048);
    const sha256 = randomSum();
    const stamp = `1 ${nr >> 12} ${size} ${size} ${id} ${at} ${size} ${sha256}`;
    const xattrs = `[["${tag}","${size}"],["${PREFIX}1","${stamp}"]]`;
    if (nr % PER_DIRECTORY === 0) this.#parent = this.#directory(directoryOf(nr));
    return this.#record(this.#parent, nameOf(nr), S_IFREG | 0o644, size, xattrs);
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
    const mode = S_IFREG | 0o600, link = { parent: await this.#folder(id), name: id };
    this.#record(
      this.#directory(`generated-packs/${id.slice(0, 2)}`),
      id,
      mode,
      0,
      JSON.stringify(xattrs),
    );
    const time = { sec: this.#second, nsec: 0 };
    const times = { atime: time, mtime: time, ctime: time, crtime: time };
    const fields = { mode, uid: 0, gid: 0, project: 0n, retention: true };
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

  get #second(): number {
    return 1_700_000_000 + Math.floor(this.#files / 10);
  }

  /** Returns its inode, which is recorded if it is new. */
  #directory(path: string): number {
    if (!this.dirs.has(path)) {
      const cut = path.lastIndexOf("/"), parent = this.#directory(path.slice(0, cut));
      this.dirs.set(path, this.#record(parent, path.slice(cut + 1), S_IFDIR | 0o755, 0, "[]"));
    }
    return this.dirs.get(path)!;
  }

  /** Returns the new inode. Its line is put together as text, in a third of the time of an object. */
  #record(parent: number, name: string, mode: number, size: number, xattrs: string): number {
    const ino = this.#nextIno++, sec = this.#second, nsec = (ino - FIRST_INO) * 7919 % 8e8 | 0;
    const read = `[${sec},${nsec}]`, written = `[${sec + 1},${nsec + 104_729_331}]`;
    // A new inode that is older than the last point counts as restored, and has its pack's manifest read.
    const made = `[${Math.floor(this.#time / 1000)},${this.#time % 1000 * 1e6 + nsec % 1e6}]`;
    const line =
      `{"ino":${ino},"mode":${mode},"uid":${1000 + nsec % 7},"gid":1000,"size":${size},` +
      `"version":"${size > 0 ? 1 : 0}","atime":${read},"mtime":${written},"ctime":${made},` +
      `"crtime":${made},"links":[[${parent},"${name}"]],"xattrs":${xattrs}}\n`;
    this.#point.inodes.add(ino);
    this.#lines.push(line);
    if ((this.#chars += line.length) >= SEGMENT_CHARS) this.#flush();
    return ino;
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
    const folder = dirname(`${this.directory}/${key}`);
    if (!this.#made.has(folder)) Deno.mkdirSync(folder, { recursive: true });
    this.#made.add(folder);
    Deno.writeFileSync(`${this.directory}/${key}`, bytes);
  }
}

/** `site` has the mount `mnt` and the only target, `target`. The last point has `TOP_DIRECTORIES`. */
export async function generate(archive: Archive, site: string, shape: Shape): Promise<void> {
  const { home, targets, volume } = archive, [[name, target]] = targets;
  const targetId = (await home.get(`target.${name}`))!,
    tip = (await home.get(`chain.${targetId}`))!;
  const dirs = new Map(
    TOP_DIRECTORIES.map((dir) => [dir, Deno.statSync(`${site}/mnt/${dir}`).ino!]),
  );
  const generator = new Generator(archive, `${site}/target`, shape, targetId, dirs);
  const [{ id, serial }, nr] = await generator.run(await POINTS.read(target, tip.nr), tip.nr);
  await home.set(`begun.${targetId}.${nr}.${id}`, Date.now());
  await home.set("catalog.serial", serial);
  await volume.sync();
  // The generated points have the records of the packs already.
  await home.set(`chain.${targetId}`, { ...tip, nr, id, serial, seq: await volume.committedSeq() });
  await volume.sync();
}
