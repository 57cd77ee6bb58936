/**
 * Controls a library's changer by running mtx(1). Only the drives' serial numbers, which mtx does
 * not report, are fetched with a SCSI command.
 */

import { strerror } from "../../../../format/errno.ts";
import { callInThread } from "../../../../fs/sys/call_threads.ts";
import { O_RDWR } from "../../../../fs/sys/libc.ts";
import { NOT_FOUND, outputOf } from "../launcher.ts";
import { deviceNumbers, identityOf, openDevice } from "./device.ts";
import {
  type Changer,
  DeviceError,
  type DeviceIdentity,
  type Element,
  TapeError,
} from "./hardware.ts";
import { readDriveIdentifiers } from "./scsi.ts";

const SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin";
const ELEMENT = /^\s*(Data Transfer|Storage) Element (\d+)( IMPORT\/EXPORT)?:(Full|Empty)(.*)$/gm;

/** Parses the output of `mtx status`. */
export function parseStatus(text: string): Element[] {
  return [...text.matchAll(ELEMENT)].map(([, type, nr, mail, state, rest]) => {
    const source = /Storage Element (\d+) Loaded/.exec(rest)?.[1];
    return {
      kind: type !== "Storage" ? "drive" : mail ? "mail" : "slot",
      nr: Number(nr),
      barcode: state === "Empty" ? null : /:VolumeTag ?= ?([^\s:]*)/.exec(rest)?.[1] ?? "",
      source: source === undefined ? undefined : Number(source),
    };
  });
}

/** Matches the additional sense codes (SMC-3) that blame a slot. mtx prints them in hexadecimal. */
const OF_PLACE = /^(21|3B(?!0E|90))/,
  /** Matches the codes that blame the cartridge or the drive. */
  OF_CARTRIDGE_OR_DRIVE = /^(15|30|3A|3B|53|83)/;

/** For these codes of a refused move, mtx prints only a sentence, and no sense data. */
const SENTENCES = [
  ["3B0D", /is Already Full/],
  ["3A00", /Drive needs offline before move/],
  ["3003", /Cleaning Cartridge Installed/],
] as const;

/**
 * Converts the error output of mtx to an error. mtx prints a page of sense data, and then the
 * reason.
 */
export function failureOfMtx(args: readonly string[], printed: string): TapeError {
  const field = (name: string) => new RegExp(`Sense: ${name} ?= ?(.*)`).exec(printed)?.[1] ?? "";
  const key = field("Sense Key");
  const code = field("Additional Sense Code") + field("Additional Sense Qualifier") ||
    (SENTENCES.find(([, sentence]) => sentence.test(printed))?.[0] ?? "");
  const sense = key === "" ? "" : ` (${key}, ${code.slice(0, 2)}/${code.slice(2)})`;
  const message = `mtx ${args.join(" ")}: ${printed.trim().split("\n").at(-1)}${sense}`;
  if (args.at(-1) === "status") return new TapeError(message);
  if (OF_PLACE.test(code)) return new DeviceError("slot", message);
  return OF_CARTRIDGE_OR_DRIVE.test(code)
    ? new DeviceError("medium", message)
    : new TapeError(message);
}

/**
 * The most attempts at a command. A changer reports each reset or opened door by failing one
 * command.
 */
const MOST_ATTENTIONS = 3;

export class MtxChanger implements Changer {
  constructor(private readonly path: string) {}

  lockName(): string {
    return `changer-${deviceNumbers(this.path).join("-")}`;
  }

  identity(): DeviceIdentity {
    return identityOf(this.path);
  }

  /** Call this only after `status`, which proves that the device is a changer. */
  async driveIdentifiers(): Promise<(string | null)[]> {
    const { path } = this, fd = await openDevice(callInThread, path, O_RDWR);
    if (fd < 0) throw new TapeError(`cannot open ${path}: ${strerror(-fd)}`);
    return await readDriveIdentifiers({ path, fd, call: callInThread })
      .finally(() => callInThread("close", [fd]));
  }

  async status(): Promise<Element[]> {
    const elements = parseStatus(await this.#run("status"));
    if (elements.length > 0) return elements;
    throw new TapeError(`${this.path} has no slots: is it the changer?`);
  }

  async move(from: Element, to: Element): Promise<void> {
    if (from.kind === "drive") await this.#run("unload", to.nr, from.nr);
    else await this.#run(to.kind === "drive" ? "load" : "transfer", from.nr, to.nr);
  }

  async #run(...words: (string | number)[]): Promise<string> {
    const args = ["-f", this.path, ...words.map(String)];
    const env = {
      PATH: [Deno.env.get("PATH"), SYSTEM_PATH].filter(Boolean).join(":"),
      LC_ALL: "C",
    };
    for (let tries = 1;; tries++) {
      const { code, stdout, stderr: printed } = await outputOf(["mtx", ...args], { env, cwd: "/" });
      if (code === 0) return stdout;
      if (code === NOT_FOUND) throw new TapeError("cannot run mtx: install it");
      if (tries === MOST_ATTENTIONS || !printed.includes("Sense Key=Unit Attention")) {
        throw failureOfMtx(args, printed);
      }
    }
  }
}
