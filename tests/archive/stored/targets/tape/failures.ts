/** What can fail at a call to a drive or the changer. */

import type { Element } from "../../../../../archive/stored/targets/tape/hardware.ts";
import {
  type Cartridge,
  type Check,
  CONFLICT,
  HARDWARE_ERROR,
  type ModelDrive,
  READ_ERROR,
  SILENCE,
} from "./drive.ts";
import type { TapeSite } from "./site.ts";

/** The call that is about to be answered, with the parts that it involves. */
export interface Call {
  readonly site: TapeSite;
  readonly verb: string;
  readonly drive: ModelDrive | null;
  readonly cartridge: Cartridge | null;
  /** Of a move. */
  readonly to: Element | null;
}

export interface Failure {
  /** Whether it can show itself at this call. One that began earlier would show itself here first. */
  isPossible(call: Call): boolean;
  /** Returns what repairs it. */
  strike(call: Call): () => unknown;
  /**
   * What no drive can do with the call's cartridge until the repair. `use`: neither read nor write it.
   * `label`: the same, if the cartridge was being labelled.
   */
  readonly prevents?: "use" | "write" | "label";
  /** The cartridge may be closed for it. */
  readonly closes?: true;
  /** The suite has tests of its own for it. */
  readonly isLeftOutOfSample?: true;
}

function change<T extends object>(part: T, fields: Partial<T>): () => unknown {
  const before = Object.fromEntries(Object.keys(fields).map((key) => [key, part[key as keyof T]]));
  Object.assign(part, fields);
  return () => Object.assign(part, before);
}

const at = (verbs: RegExp) => ({ verb, drive }: Call) => drive !== null && verbs.test(verb);
const WRITING = /^write/;

/** What strikes a drive at one of its own commands, and passes. */
const once = (act: (drive: ModelDrive, site: TapeSite) => Check | void): Failure => ({
  isPossible: ({ verb }) => verb !== "move",
  strike({ site, drive }) {
    const repair: () => unknown = change(drive!, {
      fault: () => (repair(), act(drive!, site) ?? null),
    });
    return repair;
  },
});

const ofDrive = (verbs: RegExp, fields: (drive: ModelDrive) => Partial<ModelDrive>): Failure => ({
  isPossible: at(verbs),
  strike: ({ drive }) => change(drive!, fields(drive!)),
});

const refusedOnce = (sense: string): Failure => ({
  isPossible: ({ verb }) => verb === "move",
  strike({ site: { library } }) {
    const repair: () => unknown = change(library, { refusal: () => (repair(), sense) });
    return repair;
  },
});

const powerLoss = once((drive, site) => (drive.losePower(), site.killAll()));

export const FAILURES: Record<string, Failure> = {
  "reset": once((drive) => drive.reset()),
  "reset, and the process is killed": once((drive, site) => (drive.reset(), site.killAll())),
  "loss of power": {
    ...powerLoss,
    closes: true,
    // During labelling it leaves a tape of which nothing can be read, and the operator erases that.
    prevents: "label",
    strike(call) {
      powerLoss.strike(call);
      return () => call.cartridge?.items.length === 0 && (call.cartridge.lacksEnd = false);
    },
  },
  "no answer in time": once((drive) => (drive.reset(), SILENCE)),
  "rewind by another host": {
    ...once((drive) => drive.rewindForAnotherHost()),
    isPossible: ({ verb, drive }) => verb !== "move" && !drive!.isReserved,
  },
  "one medium error": once(() => READ_ERROR),
  "one hardware error": once(() => HARDWARE_ERROR),
  "library's door open": refusedOnce("Not Ready 04 83"),
  "one slip of the robot": refusedOnce("Hardware Error 15 01"),

  "dead drive": ofDrive(/./, () => ({ fault: () => HARDWARE_ERROR })),
  "drive that is reset again and again": ofDrive(/^(read|write)$/, (drive) => ({
    fault: (verb) => (/^(read|write)$/.test(verb) && drive.reset(), null),
  })),
  "drive that reads only labels": ofDrive(/^read$/, (drive) => ({
    fault: (verb) => verb === "read" && drive.at > 0 ? READ_ERROR : null,
  })),
  "drive that cannot write": ofDrive(WRITING, () => ({ isBroken: true })),
  "drive that loses its buffer": ofDrive(/^flush/, () => ({ failsFlushes: true })),
  "drive reserved by another host": {
    ...ofDrive(/./, () => ({ fault: () => CONFLICT })),
    isPossible: ({ drive }) => drive?.isReserved === false,
  },
  "drive that has vanished": ofDrive(/./, () => ({ isGone: true, fault: () => SILENCE })),
  "jammed drive": {
    ...ofDrive(/^(eject|move)/, () => ({ isJammed: true, fault: () => HARDWARE_ERROR })),
    prevents: "use",
  },

  "cartridge that cannot be written": {
    isPossible: at(WRITING),
    strike: ({ cartridge }) => change(cartridge!, { failsWrites: true }),
    closes: true,
    prevents: "write",
  },
  "cartridge that does not load": {
    isPossible: ({ to }) => to?.kind === "drive",
    strike: ({ cartridge }) => change(cartridge!, { failsLoads: true }),
    prevents: "use",
  },
  "slot out of reach": {
    isPossible: ({ to }) => to?.kind === "slot",
    strike({ site: { library: { unreachable } }, to }) {
      unreachable.add(to!.nr);
      return () => unreachable.clear();
    },
  },
  "drive that returns wrong bytes": {
    ...ofDrive(/^read$/, () => ({ garbles: 6000 })),
    isLeftOutOfSample: true,
  },
};
