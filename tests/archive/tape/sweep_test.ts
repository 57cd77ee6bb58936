/**
 * Each failure at each call of a short life on two drives: label, copy, verify, stage, reclaim,
 * rebuild. No pack that counts is ever overwritten or called bad, and with one part broken for good
 * the life ends on the others. `SCOUTFS_LONG=1` tries all, and `SCOUTFS_FAILURE=PATTERN` only the
 * failures whose names match.
 */

import assert from "node:assert/strict";
import { FsError } from "../../../fs/io/errors.ts";
import { initArchive } from "../../../archive/state/ownership.ts";
import type { TapeAdmin } from "../../../archive/targets/tape/admin.ts";
import { KILLED } from "../model/site.ts";
import { verbOf } from "./drive.ts";
import { type Call, type Failure, FAILURES } from "./failures.ts";
import { HOUR, MINUTE, TapeSite } from "./site.ts";
import { KERNELS } from "./st.ts";

/** The second is for what a command has lost in a drive's buffer, or to a kill. */
const MOST_RUNS = 2;

class Life {
  readonly site = new TapeSite({ drives: 2, cartridges: 3, capacity: Infinity });
  #calls = 0;
  /** Without a failure: the numbers of the calls at which each could strike. */
  readonly chances = new Map(Object.values(FAILURES).map((failure) => [failure, [] as number[]]));
  repair: (() => unknown) | null = null;
  /** A step needed what the broken part has trapped. */
  wasRepaired = false;
  /** By barcode: what the cartridge had when a command reported success. */
  readonly #kept = new Map<string, unknown[]>();

  constructor(private readonly failure: Failure | null, private readonly nth: number) {
    const { site } = this, { library } = site;
    site.pollMs = 5000;
    site.set({ packBytes: 8192 });
    library.kernel = KERNELS[nth % KERNELS.length];
    for (const drive of library.drives) {
      const scsi = drive.scsi.bind(drive);
      drive.scsi = (command, data) => {
        this.#count({ site, verb: verbOf(command), drive, cartridge: drive.cartridge, to: null });
        return scsi(command, data);
      };
    }
    library.onMove = (from, to, cartridge) => {
      const { nr } = [from, to].find(({ kind }) => kind === "drive") ?? { nr: -1 };
      this.#count({ site, verb: "move", drive: library.drives[nr] ?? null, cartridge, to });
    };
  }

  #count(call: Call): void {
    const nr = ++this.#calls;
    if (nr === this.nth) this.repair = this.failure!.strike(call);
    if (this.failure !== null) return;
    for (const [failure, chances] of this.chances) if (failure.isPossible(call)) chances.push(nr);
  }

  /** Runs a command until it has no problem to return, each time as a new process. */
  async #step(name: string, command: () => Promise<unknown>, { needsOne = true } = {}) {
    const { site } = this;
    for (let runs = 1;; runs++) {
      const problem = await command().catch((e: unknown) => {
        if (e !== KILLED && !(e instanceof FsError)) throw e;
        return (e as Error).message;
      });
      site.killAll();
      await site.sleep(MINUTE);
      for (const [barcode, items] of this.#kept) {
        const now = site.library.get(barcode).items;
        assert.ok(items.every((item, i) => now[i] === item), `${name} has overwritten ${barcode}`);
      }
      if (!problem) break;
      if (runs < MOST_RUNS) continue;
      assert.ok(needsOne && this.failure?.traps && !this.wasRepaired, `${name}: ${problem}`);
      this.repair!();
      [this.wasRepaired, runs] = [true, 0];
      site.now += HOUR;
    }
    const records = site.library.records.get("lto")!;
    for (const { barcode, file } of records.prepare("SELECT * FROM packs ORDER BY file").all()) {
      const { items } = site.library.get(barcode as string);
      const marks = [...items.keys()].filter((i) => items[i] === "mark");
      this.#kept.set(barcode as string, items.slice(0, marks[file as number] + 1));
    }
  }

  #admin(name: string, work: (admin: TapeAdmin) => Promise<unknown>): Promise<void> {
    return this.#step(name, async () => (await this.site.admin(work)).match(/^failed.*/m)?.[0]);
  }

  /** It must work on the other parts, whichever is broken. */
  async #copy(folder: string) {
    const { site } = this, files = site.files(2, 5000, folder);
    await this.#step("copy", async () => {
      const alerts = await site.once();
      return files.some((file) => file.stamp() === null) && (alerts || "a file has no copy");
    }, { needsOne: false });
    return files;
  }

  #stage(): Promise<void> {
    return this.#step(
      "stage",
      async () => (await this.site.stage()).match(/.*(later|failed).*/)?.[0],
    );
  }

  async live(): Promise<void> {
    const { site } = this;
    await this.#admin("label", (admin) => admin.label([], false));
    await this.#step("init", () => initArchive(site.env()).then(() => {}), { needsOne: false });
    await this.#copy("first");
    const contents = site.contents();
    await this.#step("verify", async () => (await site.verify()).match(/unchecked/)?.[0]);
    await this.#step(
      "release",
      async () => (await site.release()).match(/.*(later|failed).*/)?.[0],
    );
    await this.#stage();
    assert.deepEqual(site.contents(), contents);

    const [emptied] = this.#kept.keys();
    await this.#step("drain", () => site.target().drain(emptied, { dryRun: false }).then(() => {}));
    this.#kept.delete(emptied);
    await this.#admin("reuse", (admin) => admin.label([emptied], true));
    await this.#copy("second");
    await this.#step("save", () => site.admin((admin) => admin.save()).then(() => {}), {
      needsOne: false,
    });
    const all = site.contents(), states = await site.states();
    assert.doesNotMatch(states, this.failure?.closes ? /full|closed.*closed/ : /full|closed/);

    site.killAll();
    site.disk = site.newDisk();
    site.library.records.clear();
    await this.#admin("rebuild", (admin) => admin.rebuild([]));
    await this.#step("restore", async () => (await site.restoreAll()).join());
    await this.#stage();
    assert.deepEqual(site.contents(), all);
    assert.doesNotMatch(site.log.join("\n"), /bad copy/);
  }
}

/** Ends the life that it has begun. */
async function lived(failure: Failure | null, nth: number, title: string): Promise<Life> {
  const life = new Life(failure, nth);
  await using site = life.site;
  await life.live().catch((cause: Error) => {
    throw new Error(`${title}: ${cause.message}\n${site.log.join("\n")}`, { cause });
  });
  return life;
}

const isLong = Deno.env.has("SCOUTFS_LONG");
const SAMPLES = 2;
const { chances } = await lived(null, 0, "no failure");

for (const [index, [name, failure]] of Object.entries(FAILURES).entries()) {
  if (!new RegExp(Deno.env.get("SCOUTFS_FAILURE") ?? "").test(name)) continue;
  Deno.test(`tape: a life goes on after: ${name}`, async () => {
    const all = chances.get(failure)!,
      stride = isLong ? 1 : Math.ceil(all.length / SAMPLES);
    const chosen = all.filter((_, i) => i % stride === 37 * index % stride);
    let trapped = 0;
    for (const nth of chosen) {
      const { repair, wasRepaired } = await lived(failure, nth, `at call ${nth}`);
      assert.ok(repair !== null, `call ${nth} was not reached`);
      trapped += Number(wasRepaired);
    }
    assert.ok(chosen.length > 0);
    if (isLong) console.log(`${chosen.length} lives, of which ${trapped} waited for the repair`);
  });
}
