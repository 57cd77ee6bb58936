/**
 * `scoutfs fsck`: checks and repairs a volume that is not mounted, or with --online checks a
 * mounted one. The exit status has e2fsck's bits: 0 no problems, 1 problems were repaired, 4
 * problems are left, 8 the check could not be done, 16 wrong use, 32 interrupted, 128 the program
 * could not be loaded. Bit 2, "reboot", is never set, because no system boots from a ScoutFS
 * volume.
 */

import { type CheckOptions, checkVolume, isSound } from "../fs/check/check.ts";
import { ThreadCrew } from "../fs/check/items/crew.ts";
import { checkOnline } from "../fs/check/online.ts";
import { PathFinder } from "../fs/check/paths.ts";
import { isProblemCode, type ProblemCode, PROBLEMS } from "../fs/check/problems.ts";
import { TempFile } from "../fs/check/collect/temp_file.ts";
import { FixedArea } from "../fs/repair/supers/fixed_area.ts";
import { repairVolume } from "../fs/repair/repair.ts";
import { applyUndo } from "../fs/repair/undo.ts";
import type { Device } from "../fs/io/device.ts";
import { EINVAL } from "../format/errno.ts";
import { DeviceError, FsError } from "../fs/io/errors.ts";
import { runtimeDir } from "../fs/sys/host_dirs.ts";
import { readKeyRecord } from "../fs/volume/key_record.ts";
import { type QuorumSlotSetting, slotConflict } from "../fs/volume/mkfs.ts";
import { SystemClock, SystemRandom } from "../fs/sys/clock.ts";
import { useFastCrc32c } from "../fs/sys/crc.ts";
import type { BlockDevice } from "../fs/sys/device.ts";
import { QueuedReader } from "../fs/sys/queue/reader.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { Recheck } from "./fsck/damage_record.ts";
import {
  Constancy,
  NotedWrites,
  reasonAgainstPair,
  superOf,
  useOf,
  withDevices,
} from "./fsck/devices.ts";
import { Display, type Mode, takeBack } from "./fsck/display.ts";
import { type DevicePair, devicesOf } from "./fsck/fstab.ts";
import { REPAIRED } from "./fsck/interrupt_state.ts";
import { Interrupt } from "./fsck/interrupt.ts";
import { KeepOut } from "./fsck/keep_out.ts";
import { RepairUndo, UNDO_FILES } from "./fsck/undo_file.ts";
import { liveRecords, recordAt } from "../fs/live/mount_records.ts";
import { controlDir, serverState } from "./mount/control_tree.ts";
import { whyKeyIsUnknown } from "./mount/volume_key.ts";
import { printLine } from "./terminal/output.ts";
import { refuseIfWritten } from "./terminal/other_writers.ts";
import { parseQuorumSlot, parseSize } from "./terminal/parse.ts";
import { formatSize } from "./terminal/sizes.ts";
import { resolvePath, runtimePath } from "../fs/sys/paths.ts";
import { passReservationsOfUnused } from "./terminal/devices.ts";

const CREW_WORKER = new URL("./fsck/crew_worker.ts", import.meta.url);

const EXIT_PROBLEMS_LEFT = 4;
const EXIT_FAILED = 8;

const MAX_DEFAULT_WORKERS = 4;
const MAX_WORKERS = 64;

interface FsckOptions {
  readonly mode: Mode;
  /** The path of the undo file, or false for --no-undo. */
  readonly undo: string | false | undefined;
  readonly force: boolean;
  readonly json: boolean;
  readonly verbose: boolean;
  readonly progress: boolean;
  readonly memory: number;
  /** The number of threads, including the main thread. */
  readonly workers: number;
  readonly tempDir: string | undefined;
  /** The quorum slots from `-Q`, for a volume that has lost both super blocks. */
  readonly slots: readonly QuorumSlotSetting[];
  readonly trustData: boolean;
}

export const command: CommandSpec = {
  statuses: { usage: 16, failure: EXIT_FAILED },
  setup(c) {
    c.argument(
      "[meta-device]",
      "metadata device or image file; if alone: either device of a scoutfs line in fstab",
    )
      .argument("[data-device]", "data device or image file")
      .option("-n, --no-changes", "only report, change nothing (the default without a terminal)")
      .option("-p, --preen", "repair what can be repaired without loss, if nothing else is wrong")
      .option("-y, --yes", "repair everything that can be repaired, even if that loses information")
      .option(
        "--undo <file>",
        "save what the repair overwrites in a new file (default, except for -p: one in /var/lib/scoutfs/undo)",
      )
      .option("--no-undo", "repair without an undo file")
      .option("--undo-apply <file>", "undo the repair that wrote this undo file")
      .option(
        "-f, --force",
        "continue although the volume seems mounted, or a device seems to hold something else",
      )
      .option(
        "-Q, --quorum-slot <NR,ADDR,PORT>",
        "a quorum slot as given to mkfs, for a volume that has lost both super blocks; repeatable",
        (value: string, previous: string[] | undefined) => [...previous ?? [], value],
      )
      .option(
        "--trust-data-device",
        "accept the data device even if nothing proves that it belongs to the volume",
      )
      .option("-v, --verbose", "show every problem, not only the first ten of each kind")
      .option("--json", "print problems and the summary as JSON, one record a line")
      .option("--progress", "show progress on standard error even if that is not a terminal")
      .option("--memory <size>", "memory for large lists before they go to temporary files", "1G")
      .option(
        "--workers <n>",
        `threads for large volumes (default: one for each processor, up to ${MAX_DEFAULT_WORKERS})`,
      )
      .option("--temp-dir <dir>", "directory for temporary files")
      .option(
        "--online [mountpoint]",
        "check the committed state of a mounted volume, and repair nothing (default: those whose leader is on this host)",
      )
      .option("--explain [code]", "explain a problem code, or list all of them, and exit")
      .addHelpText("after", STATUS_HELP)
      .action(async (metaPath, dataPath, o) => {
        if (o.explain !== undefined) explain(o.explain);
        else await run(metaPath, dataPath, o, optionsOf(metaPath, o));
      });
  },
};

/** The command line, as it was parsed. */
interface Arguments {
  readonly changes?: boolean | undefined;
  readonly preen?: true | undefined;
  readonly yes?: true | undefined;
  readonly undo?: string | false | undefined;
  readonly undoApply?: string | undefined;
  readonly force?: true | undefined;
  readonly quorumSlot?: string[] | undefined;
  readonly trustDataDevice?: true | undefined;
  readonly verbose?: true | undefined;
  readonly json?: true | undefined;
  readonly progress?: true | undefined;
  readonly memory: string;
  readonly workers?: string | undefined;
  readonly tempDir?: string | undefined;
  readonly online?: string | true | undefined;
}

/** Converts the command line to options. Throws UsageError for options that cannot be combined. */
function optionsOf(metaPath: string | undefined, o: Arguments): FsckOptions {
  const { online, undoApply } = o;
  if (online === undefined && metaPath === undefined) {
    throw new UsageError("must provide metadata and data device path arguments");
  }
  const mode = modeOf(o.changes === false, o.preen === true, o.yes === true);
  if (online !== undefined && (metaPath !== undefined || mode === "safe" || mode === "all")) {
    throw new UsageError(
      "--online takes only a mountpoint, and cannot be combined with -p or -y",
    );
  }
  if (typeof o.undo === "string" && (mode === "report" || online !== undefined)) {
    throw new UsageError("--undo needs a repair: -p, -y, or a terminal on which to ask");
  }
  if (undoApply !== undefined && typeof o.undo === "string") {
    throw new UsageError("--undo cannot be combined with --undo-apply");
  }
  if (undoApply !== undefined && (online !== undefined || o.changes === false)) {
    throw new UsageError(
      "--undo-apply writes to the devices of a volume that is not mounted",
    );
  }
  return {
    mode: online === undefined ? mode : "report",
    undo: o.undo,
    force: o.force === true,
    json: o.json === true,
    verbose: o.verbose === true,
    progress: o.progress === true,
    memory: parseMemory(o.memory),
    workers: o.workers === undefined ? defaultWorkers() : parseWorkers(o.workers),
    tempDir: o.tempDir && runtimePath(o.tempDir),
    slots: parseSlots(o.quorumSlot ?? []),
    trustData: o.trustDataDevice === true,
  };
}

async function run(
  metaPath: string | undefined,
  dataPath: string | undefined,
  { online, undoApply }: Arguments,
  options: FsckOptions,
): Promise<void> {
  const interrupt = await Interrupt.watch(options.json);
  const show = new Display(options);
  try {
    // Test the temporary directory now, rather than fail after hours of work.
    if (options.tempDir !== undefined) new TempFile(options.tempDir).close();
    await useFastCrc32c();
    Deno.exitCode = online === true
      ? await checkLed(options, show)
      : online !== undefined
      ? await checkMounted(online, options, show)
      : await checkUnmounted(
        metaPath ?? "",
        dataPath,
        undoApply,
        options,
        show,
        interrupt,
      );
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    show.failure(e.message);
    Deno.exitCode = EXIT_FAILED;
  } finally {
    interrupt.close();
  }
}

const STATUS_HELP = `
Exit status, a sum of: 0 no problems, 1 problems were repaired, 4 problems are left, 8 the check or
repair failed, 16 usage error, 32 interrupted, 128 the program could not be loaded.`;

function modeOf(no: boolean, preen: boolean, yes: boolean): Mode {
  if (Number(no) + Number(preen) + Number(yes) > 1) {
    throw new UsageError("only one of -n, -p and -y can be given");
  }
  if (preen) return "safe";
  if (yes) return "all";
  return no || !Deno.stdin.isTerminal() || !Deno.stdout.isTerminal() ? "report" : "ask";
}

function defaultWorkers(): number {
  return Math.min(MAX_DEFAULT_WORKERS, navigator.hardwareConcurrency);
}

function parseMemory(text: string): number {
  try {
    return Number(parseSize(text));
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    throw new UsageError(`--memory: ${e.message}`);
  }
}

function parseWorkers(text: string): number {
  const n = Number(text);
  if (!Number.isInteger(n) || n < 1 || n > MAX_WORKERS) {
    throw new UsageError(`--workers must be a number from 1 to ${MAX_WORKERS}`);
  }
  return n;
}

function parseSlots(texts: readonly string[]): QuorumSlotSetting[] {
  const slots = texts.map((text) => {
    const slot = parseQuorumSlot(text);
    if (typeof slot === "string") throw new UsageError(slot);
    return slot;
  });
  const conflict = slotConflict(slots);
  if (conflict !== undefined) throw new UsageError(conflict);
  return slots;
}

/** The helper threads and the read-ahead, which speed up a check. */
type Help = Pick<CheckOptions, "crew" | "readAhead">;

/**
 * Calls `run` with helper threads and read-ahead where they are available, and then closes them.
 */
async function withHelp(
  meta: BlockDevice,
  o: FsckOptions,
  run: (help: Help) => number,
): Promise<number> {
  const crew = o.workers > 1 ? new ThreadCrew(o.workers - 1, meta, CREW_WORKER) : null;
  const reader = QueuedReader.open(meta.fd);
  try {
    return run({
      ...(crew === null ? {} : { crew }),
      ...(reader === null ? {} : { readAhead: reader }),
    });
  } finally {
    reader?.close();
    await crew?.close();
  }
}

/** Builds the options that all kinds of check share. */
function checkOptions(o: FsckOptions, show: Display, help: Help): CheckOptions {
  return {
    memory: o.memory,
    ...(o.tempDir === undefined ? {} : { tempDir: o.tempDir }),
    onProblem: (p) => show.problem(p),
    ...show.progress(),
    ...help,
  };
}

function checkUnmounted(
  first: string,
  second: string | undefined,
  undoApply: string | undefined,
  o: FsckOptions,
  show: Display,
  interrupt: Interrupt,
): Promise<number> {
  const pair: DevicePair = second === undefined ? devicesOf(first) : { meta: first, data: second };
  const write = undoApply !== undefined || o.mode !== "report";
  return withDevices({ ...pair, write, exclusive: true }, async (meta, data) => {
    // Read the super block and the quorum blocks first, so that any later change to them, by a
    // mount that starts meanwhile, is detected.
    const fixed = new FixedArea(meta);
    const keepOut = new KeepOut(meta, data, fixed, show, interrupt);
    if (write && !o.force) keepOut.refuseOthersRepair();
    if (undoApply !== undefined) {
      if (!await mayUse(meta, o, show, "restores it")) return EXIT_FAILED;
      await passReservationsOfUnused(meta, data);
      interrupt.undoing();
      return undo(undoApply, meta, data, fixed, keepOut, o, show);
    }
    const wrong = o.force || o.trustData ? null : reasonAgainstPair(meta, data);
    if (wrong !== null) throw new FsError(EINVAL, wrong);
    const forced = o.mode === "report" ? "checks it as it is" : "recovers and repairs it";
    if (!await mayUse(meta, o, show, forced, write)) return EXIT_FAILED;
    if (write) await passReservationsOfUnused(meta, data);
    remarkOnKey(meta, data, show);
    return withHelp(
      meta,
      o,
      (help) =>
        o.mode === "report"
          ? check(meta, data, fixed, keepOut, o, show, help)
          : repair(meta, data, fixed, keepOut, o, show, help, interrupt),
    );
  });
}

/**
 * Reports a cluster key that no mount can read. It is not among the check's problems, because fsck
 * cannot know whether the volume had a key, and mounts with a key file do not need it.
 */
function remarkOnKey(meta: BlockDevice, data: BlockDevice, show: Display): void {
  const fsid = superOf(meta)?.hdr.fsid;
  const record = fsid === undefined ? null : readKeyRecord(meta, () => data, fsid);
  if (record instanceof FsError) show.remark(whyKeyIsUnknown(record));
}

/**
 * Returns whether fsck may work on the volume, which must not be mounted anywhere. If not, it
 * prints the reasons. `forced` describes what --force would do, for that message.
 */
async function mayUse(
  meta: BlockDevice,
  o: FsckOptions,
  show: Display,
  forced: string,
  willWrite = true,
): Promise<boolean> {
  const { reasons, ended } = useOf(meta);
  if (reasons.length === 0) return true;
  if (ended) {
    show.remark(
      "the volume's last mounts ended in a crash or without a leader; their processes are gone",
    );
    return true;
  }
  if (o.force) {
    if (willWrite) await refuseIfWritten(meta, "unmount it there, or use --online");
    for (const reason of reasons) show.remark(`continuing with --force, although ${reason}`);
    return true;
  }
  show.failure(`${meta.name}: the volume may be mounted somewhere:`, [
    ...reasons,
    "If a mount ended in a crash, mounting the volume once recovers it. If no host at all has it " +
    `mounted, --force ${forced}.`,
  ]);
  return false;
}

function check(
  meta: BlockDevice,
  data: BlockDevice,
  fixed: FixedArea,
  keepOut: KeepOut,
  o: FsckOptions,
  show: Display,
  help: Help,
): number {
  show.begin(new PathFinder(meta, new SystemRandom()));
  const constancy = new Constancy([meta, data]);
  const report = checkVolume(meta, data, checkOptions(o, show, help));
  constancy.mustHold();
  // Verify, as a repair does before a write, that nobody has changed the super block or the quorum
  // blocks during the check. --force skips this.
  if (!o.force) fixed.beforeWrite(true);
  const isMarked = keepOut.reportMark();
  const status = isSound(report) && !isMarked ? 0 : EXIT_PROBLEMS_LEFT;
  show.end(meta.name, { report, modified: false, stopped: null, undo: null, status });
  return status;
}

/**
 * Checks the mounted volumes whose leader is on this host. A timer can thus run on all hosts and
 * still check each volume only once. A failure on one volume does not stop the other checks.
 */
async function checkLed(o: FsckOptions, show: Display): Promise<number> {
  const led = liveRecords(runtimeDir()).filter(({ name, phase = "serving" }) =>
    phase === "serving" && serverState(controlDir(runtimeDir(), name)).leads
  );
  if (led.length === 0) show.remark("no volume has its leader on this host: nothing is checked");
  let status = 0;
  for (const { mountpoint } of led) {
    status |= await checkMounted(mountpoint, o, new Display(o)).catch((e) => {
      if (!(e instanceof FsError)) throw e;
      show.failure(`${mountpoint}: ${e.message}`);
      return EXIT_FAILED;
    });
  }
  return status;
}

/** Checks a volume that is mounted on this host, while the mount keeps running. */
async function checkMounted(mountpoint: string, o: FsckOptions, show: Display): Promise<number> {
  const path = resolvePath(mountpoint);
  const record = recordAt(runtimeDir(), path);
  if (record === undefined) {
    const why = `is not the mountpoint of a mount that is recorded in ${runtimeDir()}/mounts`;
    show.failure(`${mountpoint}: ${why}`);
    return EXIT_FAILED;
  }
  const { meta, data } = record;
  const devices = { meta, data, write: false, exclusive: false };
  const run = (metaDev: BlockDevice, dataDev: BlockDevice, help: Help): number => {
    show.begin(new PathFinder(metaDev, new SystemRandom()));
    const recheck = new Recheck(metaDev, dataDev);
    const { report, attempts, settled } = checkOnline(
      metaDev,
      dataDev,
      { ...checkOptions(o, show, help), ...recheck.options },
    );
    const status = !settled ? EXIT_FAILED : isSound(report) ? 0 : EXIT_PROBLEMS_LEFT;
    if (settled) updateRecord(recheck, show, () => recheck.tellMount(path, report));
    else {
      show.failure(
        `${mountpoint}: the volume changed during each of ${attempts} attempts: what was ` +
          "found may be wrong; check it again at a quieter time, or unmounted",
      );
    }
    show.end(mountpoint, {
      report,
      modified: false,
      stopped: null,
      mounted: true,
      undo: null,
      status,
    });
    return status;
  };
  return await withDevices(
    devices,
    (metaDev, dataDev) => withHelp(metaDev, o, (help) => run(metaDev, dataDev, help)),
  );
}

/**
 * Reports the files with unreadable data, and runs `update`, which updates the record of damage. If
 * `update` fails, that is only a remark, because the result of the check or repair still holds.
 */
function updateRecord(recheck: Recheck, show: Display, update: () => void): void {
  for (const ino of recheck.unreadableInodes) {
    show.remark(`inode ${ino} has data that the device cannot read: restore or remove that file`);
  }
  try {
    update();
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    show.remark(`\`scoutfs status\` will not show this result: ${e.message}`);
  }
}

/**
 * Records on the data device that a repair may lose files. If that write fails, this only prints a
 * remark, because a bad data device must not prevent the repair of the metadata.
 */
function noteLossyRepair(recheck: Recheck, show: Display, data: Device): void {
  try {
    recheck.noteLossyRepair(data);
  } catch (e) {
    if (!(e instanceof DeviceError)) throw e;
    show.remark(`an archive will take the files that this repair drops for deleted: ${e.message}`);
  }
}

function repair(
  meta: BlockDevice,
  data: BlockDevice,
  fixed: FixedArea,
  keepOut: KeepOut,
  o: FsckOptions,
  show: Display,
  help: Help,
  interrupt: Interrupt,
): number {
  using saved = new RepairUndo(meta, data, o.undo ?? o.mode !== "safe");
  const noted = [meta, data].map((dev) => new NotedWrites(dev, keepOut.beforeWrite));
  const undoable = (index: 0 | 1): Device => saved.wrap(noted[index], index);
  const modified = () => noted.some((dev) => dev.written);
  const recheck = new Recheck(meta, data);
  const failure = () => modified() ? "halfway" : "settled";
  try {
    keepOut.takeOver();
    const { after: report, commits, lossy, stopped, failed } = repairVolume(
      undoable(0),
      undoable(1),
      {
        ...checkOptions(o, show, help),
        ...recheck.options,
        beforeLoss: (device) => noteLossyRepair(recheck, show, device),
        mode: o.mode === "safe" ? "safe" : "all",
        random: new SystemRandom(),
        now: new SystemClock().realtime(),
        slots: o.slots,
        trustData: o.trustData,
        fixed,
        onRound: (n) => {
          interrupt.roundsDone(n - 1);
          show.begin(new PathFinder(meta, new SystemRandom()));
        },
        log: (line) => show.note(line),
        ...(o.mode === "ask" ? { ask: (code, count) => show.ask(code, count) } : {}),
      },
    );
    if (!failed) updateRecord(recheck, show, () => recheck.tellDevice(undoable(1), report));
    const { file, path: undo } = saved;
    if (file !== null && file.pagesLost > 0) {
      show.remark(`${file.path} lacks ${file.pagesLost} pages that could not be read`);
    }
    file?.end();
    const isMarked = keepOut.end(failed ? failure() : isSound(report) ? "whole" : "settled");
    const repaired = commits > 0 || modified() ? REPAIRED : 0;
    const left = isSound(report) && !isMarked ? 0 : EXIT_PROBLEMS_LEFT;
    const status = repaired | (failed ? EXIT_FAILED : left);
    const losing = lossy && commits > 0;
    show.end(meta.name, { report, modified: modified(), lossy: losing, stopped, undo, status });
    return status;
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    keepOut.end(failure());
    show.failure(
      e.message + (modified() ? "; the repair was interrupted, a second run continues it" : ""),
      saved.path === null ? [] : [takeBack(saved.path)],
    );
    return EXIT_FAILED | (modified() ? REPAIRED : 0);
  }
}

function undo(
  path: string,
  meta: BlockDevice,
  data: BlockDevice,
  fixed: FixedArea,
  keepOut: KeepOut,
  o: FsckOptions,
  show: Display,
): number {
  const [toMeta, toData] = [meta, data].map((dev) => new NotedWrites(dev, keepOut.beforeWrite));
  const { restored, unfinished } = applyUndo(path, toMeta, toData, o.force, fixed, UNDO_FILES);
  // After a failure the mark stays, because a volume that is half restored must not be mounted.
  const isMarked = keepOut.end(restored > 0 ? "whole" : "settled");
  show.line(
    `${meta.name}: ${formatSize(restored)} were restored` +
      (unfinished ? "; that repair had been interrupted, or the end of the undo file is lost" : ""),
    { record: "undone", volume: meta.name, bytes: restored, unfinished },
  );
  return isMarked ? EXIT_PROBLEMS_LEFT : 0;
}

function explain(code: string | true): void {
  if (code === true) {
    const codes = Object.keys(PROBLEMS).filter(isProblemCode);
    const width = Math.max(...codes.map((c) => c.length));
    for (const c of codes) {
      const { severity, text } = PROBLEMS[c];
      printLine(`${c.padEnd(width)}  ${severity.padEnd(7)}  ${text}`);
    }
    return;
  }
  if (!isProblemCode(code)) {
    throw new UsageError(`no problem has the code '${code}': --explain alone lists them all`);
  }
  printLine(explanation(code));
}

function explanation(code: ProblemCode): string {
  const p = PROBLEMS[code];
  const repaired = {
    safe: "Repaired by -p and -y",
    lossy: "Repaired by -y",
    none: "Only reported",
  };
  return `${code} (${p.severity}): ${p.text}\n${repaired[p.repair]}. ${p.how}`;
}
