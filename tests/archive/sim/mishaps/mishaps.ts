/** What befalls a volume and its targets. It notes what the administrator has to do about it. */

import { PREFIX } from "../../../../archive/state/home.ts";
import { recordOf } from "../../../../archive/state/pack_records.ts";
import { currentStamp, packTag } from "../../../../archive/state/stamp.ts";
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
] as const;
export const AT_ANY_TIME = [
  "data device fills",
  "metadata device fills",
  "quota is reached",
  "online data rots",
] as const;
export type Mishap = typeof AT_REST[number] | typeof AT_ANY_TIME[number];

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
    const { world, world: { site, unseen } } = this, name = world.pick(["a", "b"]);
    world.note(`snapshot, and backup of ${name}`);
    if (!this.duties.restore) {
      this.#snapshots.push({ disk: site.disk.snapshot(), time: site.now, unseen });
    }
    if (this.duties.replace === name) return;
    this.#backups.push({ name, objects: new Map(site.places[name].objects), unseen });
  }

  /** `copy`: has users write and the archive copy, without a point. */
  async happen(mishap: Mishap, copy: () => Promise<void>): Promise<void> {
    if (mishap !== "volume goes back, with no point since") return this.happenNow(mishap);
    if (this.duties.restore) return;
    const snapshot = this.world.site.disk.snapshot();
    await copy();
    this.#apply(mishap, () => this.#replaceVolume(snapshot, { isUnnoticed: true }));
  }

  happenNow(mishap: Exclude<Mishap, "volume goes back, with no point since">): void {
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
      "pack rots": () => this.#rotPack(),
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
    const name = this.duties.replace = this.world.pick(["a", "b"]);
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

  #rotPack(): string | false {
    const { world } = this, name = world.pick(["a", "b"]), place = world.site.places[name];
    const key = world.pick(place.packs()), before = place.objects.get(key);
    if (before === undefined || world.unseen.rot.has(before)) return false;
    place.spoil(key);
    world.unseen.rot.set(place.objects.get(key)!, before);
    this.duties.verify = true;
    return `${key} on ${name}`;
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
