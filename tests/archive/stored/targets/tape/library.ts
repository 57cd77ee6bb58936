/** A tape library in memory: model drives behind a model of `st`, a changer, and the host's locks. */

import { DatabaseSync } from "node:sqlite";
import type { StartTimer } from "../../../../../archive/base/liveness.ts";
import {
  type Changer,
  type Drive,
  type Element,
  TapeError,
  type TapeHost,
} from "../../../../../archive/stored/targets/tape/hardware.ts";
import { failureOfMtx } from "../../../../../archive/stored/targets/tape/mtx.ts";
import { StDrive } from "../../../../../archive/stored/targets/tape/st.ts";
import type { Step } from "../../../model/volume.ts";
import { Cartridge, LTO9, ModelDrive, type Surroundings } from "./drive.ts";
import { type Kernel, ModelSt } from "./st.ts";

/** Taken now, since preloaded scripts put the model in their place. */
const { open, isLoading } = StDrive.prototype;

/** From what mtx prints. */
function refusedMove(from: Element, to: Element, sense: string): TapeError {
  const sentence = {
    "3B 0D": `Destination Element Address ${to.nr} is Already Full`,
    "3A 00": "Drive needs offline before move",
    "30 03": "Cleaning Cartridge Installed and Ejected",
  }[sense.slice(-5)];
  const printed = sentence ?? `mtx: Request Sense: Sense Key=${sense.slice(0, -6)}
mtx: Request Sense: Additional Sense Code = ${sense.slice(-5, -3)}
mtx: Request Sense: Additional Sense Qualifier = ${sense.slice(-2)}
MOVE MEDIUM from Element Address ${from.nr} to ${to.nr} Failed`;
  return failureOfMtx([from.kind, to.kind], printed);
}

export const MAIL_SLOTS = 2;

export class ModelLibrary {
  readonly drives: ModelDrive[];
  readonly devices: ModelSt[];
  managesKeys = false;
  kernel: Kernel = "before 6.6";
  /** Slot N is at N - 1. The last ones are the mail slots. */
  readonly slots: (Cartridge | null)[];
  readonly all: Cartridge[];
  /** By target. */
  readonly records = new Map<string, DatabaseSync>();
  readonly #locks = new Set<string>();
  /** With it, the real time that the host takes between two records counts too. */
  realTime: (() => number) | null = null;
  #unchargedMs = 0;
  /** Each byte takes the time and the length of tape of so many, so that hours of writing fit in memory. */
  scale = 1;
  /** The drives that the configuration lists, by their numbers in the library. */
  configured: number[];
  /** What it reports for a cartridge's barcode. */
  scan = (barcode: string, _kind: Element["kind"]): string => barcode;
  /** The numbers of slots whose magazine is out. They are reported as empty. */
  readonly unreachable = new Set<number>();
  /** Set it to run the deadlines of the drives in virtual time. */
  startTimer: StartTimer | undefined;
  onMove = (_from: Element, _to: Element, _cartridge: Cartridge | null): void => {};
  /** Asked before each move: it returns the sense of a refusal, such as `Not Ready 04 83`. */
  refusal: (from: Element, to: Element) => string | null = () => null;

  /** Without `hasChanger` it is a lone drive, and the slots are the operator's shelf. */
  constructor(
    readonly time: Surroundings["time"],
    { barcodes, capacity, drives }: { barcodes: string[]; capacity: number; drives: number },
    private readonly hasChanger = true,
  ) {
    this.all = barcodes.map((barcode) => new Cartridge(barcode, capacity));
    this.slots = [...this.all, ...Array(2 + MAIL_SLOTS).fill(null)];
    this.drives = Array.from({ length: drives }, (_, nr) => new ModelDrive(`/dev/nst${nr}`, this));
    this.devices = this.drives.map((drive) => new ModelSt(drive, () => this.kernel));
    this.configured = [...this.drives.keys()];
  }

  hostTime(): number {
    return this.time.now() + (this.realTime?.() ?? 0) - this.#unchargedMs;
  }

  /** The model's own work. */
  uncharged<T>(work: () => T): T {
    const began = this.realTime?.() ?? 0, result = work();
    this.#unchargedMs += (this.realTime?.() ?? 0) - began;
    return result;
  }

  get(barcode: string): Cartridge {
    return this.all.find((cartridge) => cartridge.barcode === barcode)!;
  }

  sum(what: "loads" | "reads" | "backwards" | "overwrites"): number {
    return this.all.reduce((sum, cartridge) => sum + cartridge[what], 0);
  }

  /** While no process runs: all cartridges that come out are in slots, and nothing was counted. */
  rest(): void {
    for (const drive of this.drives.filter(({ isJammed }) => !isJammed)) {
      if (drive.cartridge !== null) this.slots[this.slots.indexOf(null)] = drive.cartridge;
      drive.cartridge = null;
    }
    for (const cartridge of this.all) cartridge.loads = cartridge.reads = cartridge.backwards = 0;
  }

  #elements(): Element[] {
    return [
      ...this.drives.map(({ cartridge, source }, nr) => (
        {
          kind: "drive",
          nr,
          barcode: cartridge && this.scan(cartridge.barcode, "drive"),
          source,
        } as const
      )),
      ...this.slots.map((cartridge, i): Element => ({
        kind: i < this.slots.length - MAIL_SLOTS ? "slot" : "mail",
        ...{ nr: i + 1, barcode: cartridge && this.scan(cartridge.barcode, "slot") },
      })),
    ];
  }

  async #move(from: Element, to: Element): Promise<void> {
    const holder = ({ kind, nr }: Element) => kind === "drive" ? this.drives[nr] : null;
    const contents = (e: Element) => holder(e) ? holder(e)!.cartridge : this.slots[e.nr - 1];
    const cartridge = contents(from);
    this.onMove(from, to, cartridge);
    // The library has a drive eject that does not answer its host.
    const drive = holder(from), isDead = drive?.isGone || drive?.fault("eject");
    const isHeld = drive !== null &&
      (drive.isJammed || drive.isCleaning || !(drive.isEjected || isDead));
    const isOutOfReach = [from, to].some((e) => e.kind !== "drive" && this.unreachable.has(e.nr));
    const sense = this.refusal(from, to) ??
      (isOutOfReach && "Illegal Request 3B 12" || cartridge === null && "Illegal Request 3B 0E" ||
        contents(to) !== null && "Illegal Request 3B 0D" || isHeld && "Illegal Request 3B 90" ||
        to.kind === "drive" && cartridge!.failsLoads && "Not Ready 53 00");
    if (sense) throw refusedMove(from, to, sense);
    if (from.kind === "drive") Object.assign(holder(from)!, { cartridge: null, source: undefined });
    else this.slots[from.nr - 1] = null;
    if (to.kind === "drive") holder(to)!.insert(cartridge!, from.nr);
    else this.slots[to.nr - 1] = cartridge;
    await this.time.sleep(LTO9.robot + (to.kind === "drive" ? LTO9.load : 0));
  }

  /** For one process, which ends with `signal`. */
  host(target: string, step: Step, signal: AbortSignal): TapeHost {
    const onEnd = new Set<() => void>(), locks = this.#locks;
    signal.addEventListener("abort", () => [...onEnd].forEach((end) => end()));
    const changer: Changer = {
      lockName: () => "changer",
      identity: () => ({ model: "MODEL LIBRARY 1", serial: "L1" }),
      driveIdentifiers: () =>
        Promise.resolve(this.drives.map(({ serial }) => serial && `MODEL LTO-9 ${serial}`)),
      status: async () => (await step("tape: status"), this.#elements()),
      move: async (from, to) => (await step("tape: move"), await this.#move(from, to)),
    };
    return {
      drives: this.configured.map((nr): Drive => {
        const drive = this.drives[nr], { path } = drive;
        const lockName = () => {
          if (drive.isGone) throw new TapeError(`${path}: No such file or directory`);
          return path;
        };
        const st = new StDrive(
          path,
          this.managesKeys,
          this.devices[nr].callsOf(step, onEnd),
          this.startTimer,
        );
        st.lockName = lockName;
        return {
          ...{ path, lockName, open: () => open.call(st), isLoading: () => isLoading.call(st) },
          identity: () => ({ model: "MODEL LTO-9 1", serial: drive.isGone ? null : drive.serial }),
        };
      }),
      changer: this.hasChanger ? changer : null,
      tryLock(name) {
        if (locks.has(name) || signal.aborted) return null;
        const unlock = () => void (onEnd.delete(unlock) && locks.delete(name));
        locks.add(name);
        onEnd.add(unlock);
        return { [Symbol.dispose]: unlock };
      },
      recordsPath: `/records/${target}.db`,
      openRecords: (creates) => {
        if (creates && !this.records.has(target)) {
          this.records.set(target, new DatabaseSync(":memory:"));
        }
        return this.records.get(target) ?? null;
      },
      closeRecords() {},
    };
  }
}
