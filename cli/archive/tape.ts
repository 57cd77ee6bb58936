/**
 * `scoutfs archive tape SUBCOMMAND`. These subcommands need the configuration and the tape drives,
 * but no mounted volume.
 */

import { suggestion } from "../../archive/base/policy/document.ts";
import type { TapeSettings } from "../../archive/base/policy/schema.ts";
import { parseBytes } from "../../archive/base/policy/units.ts";
import { ElsewhereTarget } from "../../archive/base/elsewhere.ts";
import { openTapes } from "../../archive/stored/targets/open.ts";
import { DirectorySpool } from "../../archive/stored/targets/spool.ts";
import { type ListedCartridge, TapeAdmin } from "../../archive/stored/targets/tape/admin.ts";
import type { CartridgeResult } from "../../archive/stored/targets/tape/command.ts";
import { testDrives } from "../../archive/stored/targets/tape/self_test.ts";
import { disable, enable, partsNotInUse } from "../../archive/stored/targets/tape/service.ts";
import type { CartridgeSet } from "../../archive/stored/targets/tape/cartridge_set.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { runtimeDir } from "../../fs/sys/host_dirs.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { asSeenFromHere, readConfig } from "../../archive/host/env.ts";
import { amountText } from "./progress.ts";
import type { DryRun, Report } from "./report.ts";
import { endsWithin } from "./silence.ts";
import { systemClock } from "../../archive/host/clock.ts";
import { realPath } from "../../fs/sys/paths.ts";

export interface TapeOptions extends DryRun {
  readonly target?: string;
  readonly reuse?: boolean;
  readonly size?: string;
}

export type TapeVerb =
  | "label"
  | "list"
  | "export"
  | "import"
  | "save"
  | "rebuild"
  | "forget"
  | "disable"
  | "enable"
  | "test";

function chosen(path: string, all: Map<string, TapeSettings>, name?: string) {
  const names = [...all.keys()];
  if (all.size === 0) throw invalidValue(`${path} has no tape target`);
  if (name === undefined && all.size > 1) {
    throw new UsageError(`give --target with one of: ${names.join(", ")}`);
  }
  if (name !== undefined && !all.has(name)) {
    throw invalidValue(`unknown tape target '${name}'; ${suggestion(name, names)}`);
  }
  return name ?? names[0];
}

/** How long `tape list` waits for the library, so that the command ends within half a minute. */
const LIBRARY_MS = 25_000;

const PLACES = { drive: "drive", slot: "slot", mail: "mail slot" };

const row = (barcode: string, state: string, place: string, rest: string): string =>
  `${barcode.padEnd(11)} ${state.padEnd(8)} ${place.padEnd(14)} ${rest}`;

function listRow(
  { barcode, state, place, packs, bytes, written, trouble }: ListedCartridge,
  nowhere: string,
): string {
  const living = amountText({ files: packs, bytes }, "pack");
  const dead = written > bytes ? `, ${Math.round(100 - 100 * bytes / written)}% removed` : "";
  const where = place === null ? nowhere : `${PLACES[place.kind]} ${place.nr}`;
  return row(barcode, state, where, `${living}${dead}${trouble === null ? "" : `; ${trouble}`}`);
}

/** Lists the cartridges. If the library does not answer, lists those of the records. */
async function list(report: Report, admin: TapeAdmin): Promise<void> {
  const asking = admin.list(), hasAnswer = await endsWithin(asking, LIBRARY_MS);
  report.result(null, row("BARCODE", "STATE", "PLACE", "CONTENTS"));
  for (const cartridge of hasAnswer ? await asking : await admin.list({ asksLibrary: false })) {
    if (hasAnswer) report.result(cartridge, listRow(cartridge, "outside"));
    else report.result({ ...cartridge, place: undefined }, listRow(cartridge, "unknown"));
  }
  if (hasAnswer) return;
  const why = `no reply for ${LIBRARY_MS / 1000} s: it is busy, or has failed`;
  report.problem(`the library has not said where its cartridges are: ${why}`);
}

async function perform(
  report: Report,
  admin: TapeAdmin,
  verb: Exclude<TapeVerb, "test" | "disable" | "enable">,
  barcodes: readonly string[],
  { reuse = false, dryRun = false }: TapeOptions,
): Promise<void> {
  if (verb === "label") return await admin.label(barcodes, reuse);
  if (verb === "list") return await list(report, admin);
  if (verb === "save") {
    const saved = await admin.save(),
      done = `${dryRun ? "would write" : "wrote"} the catalog to tape`;
    report.result({ saved }, saved ? done : "the catalog is on tape already");
  } else await admin[verb](barcodes);
}

const LEAST_TEST_BYTES = 1 << 20;

/**
 * Runs `tape test`. The whole report goes to standard output, including the failed steps, so that
 * the user can pass it on unchanged.
 */
async function test(
  report: Report,
  cartridgeSet: CartridgeSet,
  barcodes: readonly string[],
  size: string,
) {
  const bytes = parseBytes(size);
  if (bytes === null || bytes < LEAST_TEST_BYTES) {
    throw invalidValue(`--size: '${size}' is not a size of 1 MiB or more`);
  }
  const versions = { deno: Deno.version.deno, linux: Deno.osRelease() };
  report.result(versions, Object.entries(versions).map((pair) => pair.join(" ")).join(", "));
  let failures = 0;
  await testDrives(cartridgeSet, barcodes, bytes, (found) => {
    const { device, step, result, message } = found;
    if (result === "failed") failures++;
    report.result(found, `${result.padEnd(6)} ${device} ${step}: ${message}`);
  });
  if (failures > 0) report.problem(`steps that failed: ${failures}`);
}

/** Whether two targets have a drive or changer in common. Otherwise equal barcodes mean nothing. */
function shareDevice(one: TapeSettings, other: TapeSettings): boolean {
  const devicesOf = ({ drives, changer }: TapeSettings) =>
    new Set([drives, changer ?? []].flat().map(realPath));
  return !devicesOf(one).isDisjointFrom(devicesOf(other));
}

export async function tape(
  report: Report,
  verb: TapeVerb,
  barcodes: readonly string[],
  options: TapeOptions,
): Promise<void> {
  if (options.reuse && barcodes.length === 0) throw new UsageError("--reuse needs barcodes");
  const { monitor, options: { config: path } } = report, config = readConfig(path);
  const all = new Map<string, TapeSettings>();
  for (const [name, settings] of config.targets) if ("drives" in settings) all.set(name, settings);
  const name = chosen(path, all, options.target);
  const clock = systemClock(new AbortController().signal);
  const spool = new DirectorySpool(config.spool, "tape", clock), random = new SystemRandom();
  const around = { clock, spool, monitor, random, runtimeDir: runtimeDir() };
  using target = openTapes(name, all.get(name)!, around);
  const here = asSeenFromHere(target, config);
  if (here instanceof ElsewhereTarget) throw here.refusal;
  if (verb === "test") {
    return await target.attempt(() => test(report, target.cartridgeSet, barcodes, options.size!));
  }
  if (verb === "disable" || verb === "enable") {
    const changes = { disable, enable }[verb](
      target.cartridgeSet,
      barcodes,
      options.dryRun ?? false,
    );
    return await target.attempt(async () => {
      let isAny = false;
      for await (const change of changes) {
        isAny = true;
        report.result(change, change.message);
      }
      if (!isAny) report.result(null, "nothing is set aside");
    });
  }
  let reported = 0;
  const tell = (cartridge: CartridgeResult) => {
    reported++;
    report.result(cartridge, ...cartridge.result === "failed" ? [] : [cartridge.message]);
    if (cartridge.result !== "failed") return;
    // If an alert has already reported this failure, only set the exit status.
    if (monitor.alerts.has(`cartridge ${cartridge.barcode}`)) Deno.exitCode = 1;
    else report.problem(cartridge.message);
  };
  const admin = new TapeAdmin(target.cartridgeSet, target.writer, options.dryRun ?? false, tell);
  for (const [otherName, settings] of all) {
    if (otherName === name || verb !== "label" && verb !== "rebuild") continue;
    if (!shareDevice(settings, all.get(name)!)) continue;
    using other = openTapes(otherName, settings, around);
    await target.attempt(() => admin.requireApartFrom(other.cartridgeSet, verb, barcodes));
  }
  await target.attempt(() => perform(report, admin, verb, barcodes, options));
  if (verb === "list") {
    for (const line of await target.attempt(() => partsNotInUse(target.cartridgeSet))) {
      report.result(null, line);
    }
  }
  if (reported === 0 && verb !== "list" && verb !== "save") {
    report.result(null, `no cartridge to ${verb === "rebuild" ? "read" : verb}`);
  }
}
