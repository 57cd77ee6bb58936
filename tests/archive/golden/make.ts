/**
 * Makes the archives of tests/golden/archives with the program of a checkout:
 * `make.ts CHECKOUT PREFIX KIND…`. It needs root, FUSE, zstd, setfattr, age and libfaketime.
 *
 * The program's clock is set to days of January 2024, so that every reader's clock is later. What
 * users do is done twice, in the volume and in a plain directory. The expected trees are read from
 * that directory, so they owe nothing to the program.
 */

import { sleep, system } from "../../helpers/installation.ts";
import { listTree } from "../../helpers/tree_listing.ts";
import { GoldenSite, type RestorePoint, wlcg } from "./site.ts";
import { IMPORTS, makeSources, StoredSources } from "./stored_sources.ts";

const DAY_MS = 86_400_000, DAY_ZERO = Date.UTC(2024, 0, 1, 12);

/** `put PATH BYTES` writes text that differs by path, day and offset, and compresses well. */
const WORDS = `set -e; umask 022
text() { seq -f "\${PWD#$ROOT}/$1 $DAY %-500.0f" 99999 | head -c "$2"; }
dated() { touch -d "@$((NOW - 3600)).25" "$1"; }
put() { mkdir -p "$(dirname "$1")"; text "$1" "$2" >"$1"; dated "$1"; }
patch() { text patch "$3" | dd of="$1" seek="$2" oflag=seek_bytes conv=notrunc status=none; dated "$1"; }
`;

const FIRST_TREE = `
put docs/report 30000; put docs/draft 200000; put docs/notes 5000; put docs/empty 0
put 'docs/naïve name' 700; put data/large 2600000; put data/scratch 300000
put data/sparse 4096; patch data/sparse 3000000 5000
ln docs/report data/report-link; ln -s ../docs/notes data/symlink; mkfifo data/fifo; mkdir hollow
chown 1234:5678 docs/notes; chmod 640 docs/notes; chmod 2750 data
setfattr -n user.colour -v blue docs/report`;

const COMMON = `mount = "$DIR/mnt"\nspool = "$DIR/spool"\n`;

class Maker extends GoldenSite {
  packSize = "1 MiB";
  settle = "0s";
  readonly named: Record<string, string> = {};
  readonly #points: RestorePoint[] = [];
  #config = "";
  #day = 0;
  #offsetSeconds = 0;

  async begin(): Promise<void> {
    const library = await system("sh", "-c", "ls /usr/lib/*/faketime/libfaketimeMT.so.1");
    Object.assign(this.env, {
      LD_PRELOAD: library.trim(),
      DONT_FAKE_MONOTONIC: "1",
      NO_FAKE_STAT: "1",
    });
    await system("mkdir", `${this.dir}/plain`, `${this.dir}/targets`);
    this.#setClock();
    await this.makeVolume("256M");
    await this.mountVolume();
  }

  #setClock(): void {
    this.#offsetSeconds = Math.round((DAY_ZERO + this.#day * DAY_MS - Date.now()) / 1000);
    this.env.FAKETIME = `${this.#offsetSeconds}`;
  }

  get #now(): number {
    return Date.now() + this.#offsetSeconds * 1000;
  }

  set(config: string, keep = "90d"): void {
    this.#config = `${COMMON}settle = "${this.settle}"\npack_size = "${this.packSize}"\n${config}`;
    this.configure(this.#config, keep, "1h");
  }

  /** Goes to the next day, on which users run `script` and the agent writes a point. */
  async day(script: string, fate: RestorePoint["fate"] = "kept"): Promise<void> {
    await this.unmount();
    this.#day++;
    this.#setClock();
    await this.mountVolume();
    const values = `DAY=${this.#day} NOW=${Math.floor(this.#now / 1000)}`;
    for (const root of [this.mnt, `${this.dir}/plain`]) {
      await system("bash", "-c", `${values}\n${WORDS}ROOT=${root}; cd $ROOT\n${script}`);
    }
    await this.archive("run", "--once");
    const [{ newestPoint }] = (await this.archive("status")).objects<{ newestPoint: number }>();
    const at = new Date(newestPoint).toISOString();
    this.#points.push({ at, fate, tree: await listTree(`${this.dir}/plain`) });
  }

  release(...paths: string[]): Promise<unknown> {
    return this.archive("release", "-r", ...paths.map((path) => `${this.mnt}/${path}`));
  }

  /** The keys of the newest numbered point's head and first segment. */
  async newestPoint(target: string): Promise<{ head: string; segment: string }> {
    const head = (await this.keysOn(target)).findLast((key) => /points\/\d+$/.test(key))!;
    const [line] = Deno.readTextFileSync(`${this.dir}/targets/${target}/${head}`).split("\n");
    return { head, segment: JSON.parse(line).records[0].key };
  }

  damage(target: string, key: string): void {
    const path = `${this.dir}/targets/${target}/${key}`, bytes = Deno.readFileSync(path);
    bytes[bytes.length >> 1] ^= 1;
    Deno.writeFileSync(path, bytes);
  }

  async finish(name: string): Promise<void> {
    await this.archive("verify");
    await this.unmount();
    await this.store(name, { config: this.#config, points: this.#points, named: this.named });
  }
}

const directories = (inUse: string[], ...others: string[]): string =>
  `catalog.targets = ${JSON.stringify(inUse)}\n` +
  [...inUse, ...others].map((name) => `target.${name}.directory = "$DIR/targets/${name}"\n`).join(
    "",
  ) +
  `[[rule]]\ncopies = ${JSON.stringify(inUse)}\n`;

/** Two directories, one of which has replaced a third, with a catalog that was damaged and repaired. */
async function makeDirectories(m: Maker): Promise<void> {
  m.set(directories(["a", "old"]));
  await m.archive("init");
  await m.day(FIRST_TREE, "expired");
  await m.day("rm docs/draft data/scratch; put docs/plan 9000", "expired");
  await m.day("put docs/minutes 12000");
  await m.day("rm docs/notes; mv docs papers; put papers/plan 11000");

  m.set(directories(["a", "old"], "b"));
  await m.archive("init");
  await m.archive("drain", "old", "--to", "b", "--keep");
  m.set(directories(["a", "b"], "old"));
  await m.archive("drain", "old");
  m.set(directories(["a", "b"]));
  await system("rm", "-r", `${m.dir}/targets/old`);

  await m.day("patch data/large 1500000 100; ln papers/plan hollow/plan");
  const withSpare = await m.newestPoint("a");
  await m.day("put new/letter 3000; chmod 600 papers/minutes");
  const copiedAgain = await m.newestPoint("a");
  await m.day("rm papers/minutes; put new/letter 3500");
  m.damage("a", withSpare.segment);
  m.damage("a", copiedAgain.head);
  await m.archive("verify");

  await m.day("put new/brief 800; mv new/letter new/sent", "given up");
  for (const target of ["a", "b"]) m.damage(target, (await m.newestPoint(target)).segment);
  await m.day("", "given up");
  await m.archive("reclaim", "--give-up-points");
  await m.day("rm new/brief; put new/reply 6000");

  // Days 1 and 2 expire, and with them most of the first pack. Its first edition goes on day 12.
  await m.day("patch data/sparse 1000000 10");
  m.set(directories(["a", "b"]), "7d12h");
  await m.archive("reclaim");
  m.set(directories(["a", "b"]));
  await m.day("put new/last 100");
  await m.archive("reclaim");
  await m.release("data", "papers");
}

const MEDIA = `[target.cold]
s3 = "$S3/vault"
credentials = "$DIR/key"
class = "GLACIER"
paid_for = "0s"
[target.lto]
changer = "/dev/model-changer"
drives = ["/dev/model-drive"]
records = "$DIR/targets/lto.db"
[[rule]]
path = "cold/**"
copies = ["cold"]
[[rule]]
copies = ["lto"]
`;

/** A cold bucket and tapes, each with the only copy of its files. */
async function makeMedia(m: Maker): Promise<void> {
  const inBoth = (script: string) => `for d in cold tape; do (mkdir -p $d; cd $d\n${script}); done`;
  for (const nr of [1, 2, 3, 4, 5, 6]) {
    await system("mkdir", "-p", `${m.dir}/targets/tapes/A0${nr}`);
  }
  m.useTapes();
  m.set(MEDIA);
  await m.archive("tape", "label");
  await m.archive("init");
  await m.day(inBoth(FIRST_TREE), "expired");
  await m.day(`rm cold/docs/draft cold/data/scratch; ${inBoth("put docs/plan 9000")}`);
  await m.day(inBoth("rm docs/notes; mv docs papers; put papers/plan 11000"));
  m.set(MEDIA, "12h");
  // The first run only orders the thaw of the cold pack that the second repacks.
  for (const _ of [1, 2]) await m.archive("reclaim");
  m.set(MEDIA);
  await m.day(inBoth("patch data/sparse 1000000 10"));
  await m.archive("reclaim");
  await m.release("cold", "tape");
  await m.archive("tape", "save");
}

/** Three days of a file of four chunks, whose later versions share some with the earlier ones. */
async function shareChunks(m: Maker, first: string): Promise<void> {
  await m.day(`${first}; put big/film 13000000; patch big/film 14000000 5000`);
  await m.day("patch big/film 5000000 100");
  await m.day("patch big/film 13500000 100; mv docs papers");
}

/** A directory in format 2, whose tables are not chained. */
async function makeFormat2(m: Maker): Promise<void> {
  m.packSize = "16 MiB";
  m.set(directories(["a"]));
  await m.archive("init", "--format", "2");
  await shareChunks(m, "put docs/report 30000; setfattr -n user.colour -v blue docs/report");
  await m.release("big", "papers");
}

const SEALED = `compress = "zstd"\nencrypt = "$DIR/targets/age.key"`;
const tapes = (name: string, barcodes: string) => `[target.${name}]
changer = "/dev/model-changer"
drives = ["/dev/model-drive"]
barcodes = "${barcodes}"
records = "$DIR/targets/${name}.db"`;

/** Each target has the only copy of its files. `imported` are the copies of imported files. */
const encodedTargets = (imported: string) => `[target.sealed]
directory = "$DIR/targets/sealed"
${SEALED}
[target.encrypted]
directory = "$DIR/targets/encrypted"
encrypt = "$DIR/targets/age.key"
[target.compressed]
s3 = "$S3/vault"
credentials = "$DIR/key"
compress = "zstd"
${tapes("lto", "A*")}
${tapes("sealed_lto", "B*")}
${SEALED}
${
  ["encrypted", "compressed", "lto", "sealed_lto"]
    .map((name) => `[[rule]]\npath = "${name}/**"\ncopies = ["${name}"]\n`).join("")
}[[rule]]
path = "old/**"
copies = [${imported}]
[[rule]]
copies = ["sealed"]
`;

/** Format 3 with every encoding, tapes, pins, quotas, and imports that still need their sources. */
async function makeFormat3(m: Maker): Promise<void> {
  for (const barcode of ["A01", "A02", "B01", "B02"]) {
    await system("mkdir", "-p", `${m.dir}/targets/tapes/${barcode}`);
  }
  await system("age-keygen", "-o", `${m.dir}/targets/age.key`);
  m.useTapes();
  m.packSize = "16 MiB";
  m.set(encodedTargets(""));
  for (const name of ["lto", "sealed_lto"]) await m.archive("tape", "label", "--target", name);
  await m.archive("init");
  const folders = ["encrypted", "compressed", "lto", "sealed_lto"];
  await shareChunks(m, `${FIRST_TREE}; for d in ${folders.join(" ")}; do put $d/file 9000; done`);

  await m.archive("pin", `${m.mnt}/data`);
  await m.archive("pin", `${m.mnt}/papers/report`, "--until", "2124-01-01 00:00");
  await m.archive("quota", "set", "--user", "1234", "--bytes", "1000");
  await m.archive("quota", "set", "--group", "5678", "--files", "10");
  await m.archive("quota", "set", "--project", "7", "--bytes", "1000000", "--files", "20");

  await makeSources(m.dir);
  await using sources = await StoredSources.of(m.dir);
  await system("mkdir", `${m.mnt}/old`);
  await m.archive("import", ...IMPORTS.tree, `${m.mnt}/old/tree`);
  await m.archive("import", ...IMPORTS.tar, `${m.mnt}/old/tar`);
  await m.archive("import", ...IMPORTS.bucket, `${m.mnt}/old/bucket`);
  // When it is repeated, the listing of the bucket breaks off. So this import has no end.
  sources.refuseLaterPages();
  await m.tryArchive("import", ...IMPORTS.bucket, `${m.mnt}/old/bucket`);
  // A restore point of files that have no copy. The facts leave it out, since it cannot be restored.
  await m.archive("run", "--once");
  m.set(encodedTargets('"sealed"'));
  await m.archive("copy", `${m.mnt}/old/tree/copied`);
  await m.release("big", "papers/draft", ...folders);
  for (const name of ["lto", "sealed_lto"]) await m.archive("tape", "save", "--target", name);
}

/** The allowance is for five of the files in `asked`. */
const WITH_ALLOWANCE = `target.a.directory = "$DIR/targets/a"
[[rule]]
path = "asked/**"
copies = ["a"]
stage_per_day = "40 KiB"
[[rule]]
copies = ["a"]
`;

/** Tokens, and a user's requests in each state. */
async function askAsUser(m: Maker, url: string): Promise<void> {
  const { named } = m;
  for (const name of ["token", "revoked"]) {
    const [{ id, token }] = (await m.archive("token", "1234")).objects<Record<string, string>>();
    named[name] = token;
    if (name === "revoked") await m.archive("token", "--revoke", id);
  }
  const ask = async (name: string, diskLifetime: string, ...names: string[]) => {
    const files = names.map((one) => ({ path: `/asked/${one}`, diskLifetime }));
    named[name] = (await wlcg(url, named.token, "stage", { files })).body.requestId;
  };
  await ask("done", "P3D", "/held", "let-go", "missing");
  await ask("expired", "PT0S", "expired");
  await ask("ended", "P3D", "ended");
  await m.archive("run", "--once");
  await wlcg(url, named.token, `release/${named.done}`, { paths: ["/asked/let-go"] });
  await ask("cancelled", "P3D", "cancelled");
  await m.archive("cancel", named.ended, named.cancelled);
  await ask("queued", "P3D", "queued");
}

/** Requests, holds, tokens, allowances, stored configurations, and what else version 0.3 has added. */
async function makeRequests(m: Maker): Promise<void> {
  m.packSize = "16 MiB";
  m.set(directories(["a"]));
  await m.archive("init");
  await m.archive("quota", "set", "--group", "5678", "--files", "10");
  await m.day(`put docs/report 30000; setfattr -n user.colour -v blue docs/report
    for f in held let-go expired ended cancelled queued; do put asked/$f 8192; done
    put big/film 9000000`);
  await m.archive("pin", `${m.mnt}/docs`);
  m.set(WITH_ALLOWANCE);
  await m.day("patch big/film 5000000 100");

  await makeSources(m.dir);
  await using _sources = await StoredSources.of(m.dir);
  await system("sh", "-c", `mkdir ${m.mnt}/old; echo first >${m.mnt}/old/saved`);
  // The second import finds nothing new, and notes that.
  for (const _ of [1, 2]) await m.archive("import", ...IMPORTS.tree, `${m.mnt}/old/tree`);
  await m.archive("run", "--once");
  await m.release("big", "asked");
  // A file that is saved by a rename, and whose name then waits for a copy.
  m.settle = "10m";
  m.set(WITH_ALLOWANCE);
  await system("sh", "-c", `cd ${m.mnt}/old; echo second >new; mv new saved`);
  // Only a running keeper writes its forecast of space.
  await m.withAgent(() => sleep(10_000));
  await m.withServer((url) => askAsUser(m, url));
}

const KINDS: Record<string, (m: Maker) => Promise<void>> = {
  directories: makeDirectories,
  media: makeMedia,
  format2: makeFormat2,
  format3: makeFormat3,
  requests: makeRequests,
};

const [checkout, prefix, ...kinds] = Deno.args;
if (kinds.length === 0 || kinds.some((kind) => !(kind in KINDS))) {
  console.error(`usage: make.ts CHECKOUT PREFIX ${Object.keys(KINDS).join("|")}…`);
  Deno.exit(2);
}
for (const kind of kinds) {
  await using maker = new Maker(Deno.realPathSync(checkout));
  await maker.begin();
  await KINDS[kind](maker);
  await maker.finish(`${prefix}-${kind}`);
}
