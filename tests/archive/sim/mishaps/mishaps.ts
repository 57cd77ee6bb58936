/** What befalls a volume and its targets. It notes what the administrator has to do about it. */

import { packKey, type Piece } from "../../../../archive/stored/pack/manifest.ts";
import { pinning } from "../../../../archive/stored/state/pins.ts";
import { FOREVER } from "../../../../archive/stored/state/queues.ts";
import { infoOf } from "../../model/volume.ts";
import { PREFIX } from "../../../../archive/stored/state/home.ts";
import { recordOf } from "../../../../archive/stored/state/pack_records.ts";
import { currentStamp, packTag } from "../../../../archive/stored/state/stamp.ts";
import { BLOCK, type ModelDisk, type Node, offlineBlocks } from "../../model/disk.ts";
import type { Duties } from "./administrator.ts";
import type { Claims } from "./claims.ts";
import type { World } from "./world.ts";

/** Those that take the volume or a target out of service, so that no process runs meanwhile. */
export const AT_REST = [
  "volume goes back",
  "volume goes back, with no point since",
  "volume is lost",
  "target goes back",
  "target is lost",
  "stamp is lost",
  "stamp is lost unseen",
  "record is lost",
  "version goes back",
  "pack rots",
  "pack rots in all copies",
  "rules change",
  "target is exchanged",
  "file is pinned",
  "source is imported",
] as const;
export const AT_ANY_TIME = [
  "data device fills",
  "metadata device fills",
  "quota is reached",
  "online data rots",
  "key is missing",
] as const;
export type Mishap =
  | typeof AT_REST[number]
  | typeof AT_ANY_TIME[number]
  | "pack rots where it matters";
type Composed =
  | "source is imported"
  | "volume goes back, with no point since"
  | "target is exchanged"
  | `pack rots${string}`;

export class Mishaps {
  /** What is put back brings its unseen damage with it. */
  readonly #snapshots: { disk: ModelDisk; time: number; unseen: World["unseen"] }[] = [];
  #backups: { name: string; objects: Map<string, Uint8Array>; unseen: World["unseen"] }[] = [];

  constructor(
    private readonly world: World,
    private readonly claims: Claims,
    private readonly duties: Duties,
  ) {}

  /** At any step of any process. */
  takeBackups(): void {
    const { world, world: { site, unseen } } = this, name = world.pick(world.names);
    world.note(`snapshot, and backup of ${name}`);
    if (!this.duties.restore) {
      this.#snapshots.push({ disk: site.disk.snapshot(), time: site.now, unseen });
    }
    if (this.duties.replace === name) return;
    this.#backups.push({ name, objects: new Map(site.places[name].objects), unseen });
  }

  /** `copy`: has users write and the archive copy, without a point. `exchange`: drains a target. */
  async happen(
    mishap: typeof AT_REST[number],
    copy: () => Promise<void>,
    exchange: () => Promise<void>,
  ): Promise<void> {
    if (mishap === "target is exchanged") {
      const { duties, world } = this;
      if (duties.restore || duties.replace !== null || "c" in world.site.places) return;
      await exchange();
      // The manual says to take new snapshots and backups.
      this.#snapshots.length = this.#backups.length = 0;
      return world.count(mishap);
    }
    if (mishap === "source is imported") {
      const { world, world: { site: { disk } } } = this;
      const isPossible = !this.duties.restore && !disk.isMetaFull && !disk.isOverQuota;
      if (isPossible && await world.source.import(this.claims, copy)) world.count(mishap);
      return;
    }
    const { names } = this.world;
    if (mishap === "pack rots") return this.rotPack([this.world.pick(names)]);
    if (mishap === "pack rots in all copies") return this.rotPack(names, mishap);
    if (mishap !== "volume goes back, with no point since") return this.happenNow(mishap);
    if (this.duties.restore) return;
    const snapshot = this.world.site.disk.snapshot();
    await copy();
    this.#apply(mishap, () => this.#replaceVolume(snapshot, { isUnnoticed: true }));
  }

  happenNow(mishap: Exclude<Mishap, Composed>): void {
    const { world } = this, { site, site: { disk } } = world;
    const effects = {
      "volume goes back": () => this.#putBackVolume(),
      "volume is lost": () => this.#replaceVolume(site.newDisk(), { isUnnoticed: false }),
      "target goes back": () => this.#putBackTarget(),
      "target is lost": () => this.#loseTarget(),
      "stamp is lost": () => this.#loseStamp({ isSeen: true }),
      "stamp is lost unseen": () => this.#loseStamp({ isSeen: false }),
      "record is lost": () => this.#loseRecord(),
      "version goes back": () => this.#remakeInode(),
      "rules change": () => this.#changeRules(),
      "file is pinned": () => this.#pin(),
      "key is missing": () => {
        this.duties.verify = site.places[world.pick(world.names)].lacksKey = true;
        return "";
      },
      "data device fills": () => `at ${disk.capacity = disk.usedBytes + BLOCK}`,
      "metadata device fills": () => `${disk.isMetaFull = true}`,
      "quota is reached": () => `${disk.isOverQuota = true}`,
      "online data rots": () => this.#rotOnline(),
    };
    this.#apply(mishap, effects[mishap]);
  }

  /** `effect` returns what it has befallen, or false if it has found nothing. */
  #apply(mishap: Mishap, effect: () => string | false): void {
    const { world, claims } = this;
    world.site.now++;
    world.site.disk.commit();
    claims.check();
    const victim = effect();
    if (victim === false) return;
    world.site.disk.commit();
    world.count(mishap, victim);
    claims.acceptLosses();
  }

  #putBackVolume(): string | false {
    const { world } = this, snapshot = world.pick(this.#snapshots);
    if (snapshot === undefined) return false;
    for (const entry of snapshot.unseen.lostStamps) world.unseen.lostStamps.set(...entry);
    const isUnnoticed = !world.hasPointSince(snapshot.time);
    return this.#replaceVolume(snapshot.disk.snapshot(), { isUnnoticed });
  }

  #replaceVolume(disk: ModelDisk, how: { isUnnoticed: boolean }): string {
    const { world, duties } = this;
    this.claims.abandon(how);
    world.mount(disk);
    duties.restore = duties.verify = duties.repair = true;
    return `to transaction ${disk.seq}`;
  }

  #putBackTarget(): string | false {
    const backup = this.world.pick(this.#backups);
    if (backup === undefined || this.duties.replace !== null) return false;
    const { objects } = this.world.site.places[backup.name];
    objects.clear();
    for (const [key, bytes] of backup.objects) objects.set(key, bytes);
    for (const entry of backup.unseen.rot) this.world.unseen.rot.set(...entry);
    this.duties.verify = true;
    return backup.name;
  }

  #loseTarget(): string | false {
    if (this.duties.replace !== null) return false;
    const name = this.duties.replace = this.world.pick(this.world.names);
    this.world.site.places[name].objects.clear();
    this.#backups = this.#backups.filter((backup) => backup.name !== name);
    return name;
  }

  /** A file that has rotted and then loses its checksum as well is beyond any help. */
  #pickFile(isFit: (node: Node) => boolean): Node | undefined {
    const { world } = this, nodes = world.files().map(([, node]) => node);
    return world.pick(nodes.filter((n) => isFit(n) && world.versions.wrongBlocks(n).length === 0));
  }

  /** With or without the tags by which its packs find it. */
  #loseStamp({ isSeen }: { isSeen: boolean }): string | false {
    const { world } = this, { disk, random } = world.site;
    const before = this.#pickFile((node) => currentStamp(node) !== null);
    if (before === undefined) return false;
    const node = isSeen ? disk.edit(before.ino) : disk.damage(before.ino);
    const names = [...node.xattrs.keys()].filter((name) => /\.archive\.[\d.]+$/.test(name));
    const tags = currentStamp(node)!.pieces.map(({ pack }) => packTag(pack));
    const pieces = names.filter((name) => name.startsWith(PREFIX));
    for (const name of random.oneIn(2) ? [world.pick(pieces)] : [...pieces, ...tags]) {
      node.xattrs.delete(name);
    }
    if (!isSeen) world.unseen.lostStamps.set(node, before);
    this.duties.verify = true;
    return `inode ${node.ino}`;
  }

  /** Its file, or only its attributes. */
  #loseRecord(): string | false {
    const { world } = this, { disk, random } = world.site;
    const node = world.pick([...disk.nodes.values()].filter((node) => recordOf(node) !== null));
    if (node === undefined) return false;
    if (random.oneIn(2)) disk.damage(node.ino).xattrs.clear();
    else {
      disk.edit(node.ino).retention = false;
      disk.remove(node.links[0]);
    }
    this.duties.verify = true;
    return node.links[0].name;
  }

  #remakeInode(): string | false {
    const { world: { site: { disk }, versions } } = this, node = this.#pickFile(() => true);
    if (node === undefined) return false;
    const version = versions.of(node);
    disk.remakeInode(node.ino);
    if (offlineBlocks(node) > 0) versions.assign(disk.get(node.ino), version);
    else versions.remadeFrom.set(versions.add(disk, node.ino, null), version);
    this.duties.verify = true;
    return `inode ${node.ino}`;
  }

  /** Just where only a guard of removing or releasing saves a file. No process may run. */
  rotWhereItMatters(): void {
    const { world } = this, holdings = world.holdings();
    const victims = world.files().flatMap(([, node]) =>
      (currentStamp(node)?.pieces ?? []).filter((piece) =>
        offlineBlocks(node) === 0
          ? piece.within
          : holdings.hasBeside(world.versions.of(node), piece)
      )
    );
    if (victims.length === 0) return;
    this.#apply("pack rots where it matters", () => this.#rot(world.names, world.pick(victims)));
  }

  /** Mostly where a file has its data. No process may run. */
  rotPack(names: readonly string[], mishap: Mishap = "pack rots"): void {
    const { world } = this,
      pieces = world.files().flatMap(([, n]) => currentStamp(n)?.pieces ?? []);
    const piece = world.site.random.oneIn(3) ? undefined : world.pick(pieces);
    this.#apply(mishap, () => this.#rot(names, piece));
  }

  /** A cold target checks the bytes by itself. */
  #rot(names: readonly string[], piece: Piece | undefined): string | false {
    const { world } = this, places = names.map((name) => world.site.places[name]);
    const key = piece ? packKey(piece.pack) : world.pick(places[0].packs());
    const at = piece && piece.at + world.site.random.below(piece.length);
    const victims = places.filter(({ objects, isCold }) =>
      !isCold && objects.has(key) && !world.unseen.rot.has(objects.get(key)!)
    );
    for (const place of victims) {
      const before = place.objects.get(key)!;
      place.spoil(key, at);
      world.unseen.rot.set(place.objects.get(key)!, before);
      this.duties.verify = true;
    }
    return victims.length > 0 && `${key} on ${names}`;
  }

  #changeRules(): string {
    const { world } = this, solo = world.pick([[world.names[0]], [world.names[1]], world.names]);
    world.setRules(solo);
    return `to ${solo}`;
  }

  #pin(): string | false {
    const { disk } = this.world.site, node = this.#pickFile(() => true);
    if (node === undefined) return false;
    const { xattrs } = disk.edit(node.ino);
    for (const entry of pinning(infoOf(node), `${node.ino}`, FOREVER).set!) xattrs.set(...entry);
    return `inode ${node.ino}`;
  }

  /** Only a file that has a checksum can be known to have rotted. */
  #rotOnline(): string | false {
    const { world } = this, { disk, random } = world.site;
    const node = this.#pickFile((node) =>
      offlineBlocks(node) === 0 && currentStamp(node)?.dataSeq === node.dataSeq
    );
    if (node === undefined) return false;
    const nr = random.below(node.blocks.size), block = node.blocks.get(nr)!;
    const rotten = block.with(0, block[0] ^ 1);
    world.versions.rotten.add(rotten);
    disk.damage(node.ino).blocks.set(nr, rotten);
    this.duties.repair = true;
    return `inode ${node.ino}`;
  }
}
