/**
 * `scoutfs mkfs`: the options, checks and messages around fs/volume/mkfs.ts (interfaces §12.1,
 * disk-format §17.1). Unlike the reference, it can create image files (`--size`, `--meta-size`,
 * `--data-size`), and gives the volume a cluster key. Without `-Q`, the volume gets quorum slot 0
 * on this host's loopback address.
 */

import { ipv4Text } from "../format/block.ts";
import {
  FMT_VERS_MAX,
  FMT_VERS_MIN,
  LG_SIZE,
  QUORUM_MAX_SLOTS,
  SM_SIZE,
} from "../format/constants.ts";
import { EBUSY, EEXIST, EFBIG, EINVAL, strerror } from "../format/errno.ts";
import { FsError } from "../fs/io/errors.ts";
import { type BlockDevice, openDevice } from "../fs/sys/device.ts";
import { createFile, realPath, removeFile, runtimePath, truncateFile } from "../fs/sys/paths.ts";
import {
  checkDataSize,
  checkMetaSize,
  checkMkfsParams,
  makeFilesystem,
  type QuorumSlotSetting,
  slotAddress,
} from "../fs/volume/mkfs.ts";
import { formatUuid } from "../fs/volume/open.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { errnoOfFailure, printError, printLine } from "./terminal/output.ts";
import { parseSize, parseU64 } from "./terminal/parse.ts";
import { collect, parseSlots, requireNoConflict } from "./terminal/quorum_slots.ts";
import { referenceSize } from "./terminal/sizes.ts";
import { openToChange } from "./terminal/devices.ts";
import { closeImages, newKeyRecord } from "./terminal/new_key.ts";
import { checkOverwrite, countUses } from "./terminal/signatures.ts";
import { printable } from "../format/text.ts";

const GIB = 1024 ** 3;
const MIB = 1024 ** 2;
/** A smaller device needs `-A`, as in the reference, unless it is a new image file. */
const MIN_DEVICE_BYTES = 64 * GIB;
/** With `--size`, the metadata image gets a sixteenth of the data size, but at least this much. */
const MIN_META_IMAGE_BYTES = 256 * MIB;
const META_IMAGE_SHARE = 16;

/** The ports for the default quorum slot. They lie below the range for outgoing connections. */
const DEFAULT_PORTS = { first: 20000, count: 12000 };
const LOOPBACK = 0x7f000001;

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "metadata device or image file")
      .argument("[data-device]", "data device or image file")
      .option(
        "-Q, --quorum-slot <NR,ADDR,PORT>",
        "a quorum slot: number 0-14, IPv4 address and port; may be repeated",
        collect,
      )
      .option("-m, --max-meta-size <SIZE>", "use at most this much of the metadata device")
      .option("-d, --max-data-size <SIZE>", "use at most this much of the data device")
      .option(
        "-z, --data-alloc-zone-blocks <BLOCKS>",
        "size of data allocation zones in 4 KiB blocks",
      )
      .option(
        "-f, --force",
        "overwrite whatever the devices hold; twice if it seems mounted",
        countUses,
      )
      .option(
        "-A, --allow-small-size",
        "allow devices below 64 GiB, which are too small for the kernel module",
      )
      .option("-V, --format-version <N>", "format version 1 or 2 (default 2)")
      .option(
        "--size <SIZE>",
        "make both image files: SIZE of data, a sixteenth of it (at least 256M) of metadata",
      )
      .option("--meta-size <SIZE>", "make the metadata image file with this size")
      .option("--data-size <SIZE>", "make the data image file with this size")
      .addHelpText(
        "after",
        "\nEach host that votes for the cluster's leader needs a quorum slot. Without -Q,\n" +
          "the volume is for one host, which mounts it with quorum_slot_nr=0.\n" +
          "-Q also takes just the size of a majority: -Q 2 makes three open slots, which\n" +
          "hosts claim by mounting with server_addr=ADDRESS.\n" +
          '\nSIZE is a number of bytes, or one with K, M, G, T or P: 10G, 1.5T, "300 MiB".\n' +
          "Image files are sparse and must not exist yet unless -f is given.",
      )
      .action(async (meta, data, options) => {
        const request = readOptions(meta, data, options);
        await mkfs(request);
      });
  },
};

interface Options {
  quorumSlot?: string[];
  maxMetaSize?: string;
  maxDataSize?: string;
  dataAllocZoneBlocks?: string;
  force?: number | true;
  allowSmallSize?: true;
  formatVersion?: string;
  size?: string;
  metaSize?: string;
  dataSize?: string;
}

interface Request {
  metaPath: string;
  dataPath: string;
  slots: QuorumSlotSetting[];
  /** The number of open slots, which hosts claim when they mount. */
  openSlots: number | undefined;
  /** The size limits in bytes. 0 means no limit. */
  maxMeta: number;
  maxData: number;
  /** The sizes of the image files to create. Undefined means that an existing device is used. */
  newMeta: number | undefined;
  newData: number | undefined;
  zoneBlocks: number | undefined;
  /** How often -f was given. */
  force: number;
  allowSmall: boolean;
  fmtVers: number;
}

function readOptions(
  metaPath: string | undefined,
  dataPath: string | undefined,
  options: Options,
): Request {
  const openSlots = readSlotCount(options.quorumSlot ?? []);
  const slots = parseSlots(openSlots === undefined ? options.quorumSlot ?? [] : []);
  const fmtVers = options.formatVersion === undefined
    ? FMT_VERS_MAX
    : Number(parseU64(options.formatVersion));
  if (fmtVers < FMT_VERS_MIN || fmtVers > FMT_VERS_MAX) {
    throw new UsageError(
      `format-version ${fmtVers} is outside supported range of ${FMT_VERS_MIN}-${FMT_VERS_MAX}`,
    );
  }
  let zoneBlocks: number | undefined;
  if (options.dataAllocZoneBlocks !== undefined) {
    zoneBlocks = asBytes(parseU64(options.dataAllocZoneBlocks));
    if (zoneBlocks === 0) throw new UsageError("must provide non-zero data-alloc-zone-blocks");
  }
  const image = (own: string | undefined, share: (bytes: number) => number, unit: number) => {
    const text = own ?? options.size;
    if (text === undefined) return undefined;
    const bytes = asBytes(parseSize(text));
    if (bytes === 0) throw new UsageError("the size of a new image file must not be 0");
    const wanted = own === undefined ? share(bytes) : bytes;
    return Math.ceil(wanted / unit) * unit;
  };
  const request = {
    slots,
    openSlots,
    fmtVers,
    zoneBlocks,
    maxMeta: sizeLimit("Meta", options.maxMetaSize, LG_SIZE),
    maxData: sizeLimit("Data", options.maxDataSize, SM_SIZE),
    newMeta: image(
      options.metaSize,
      (data) => Math.max(MIN_META_IMAGE_BYTES, data / META_IMAGE_SHARE),
      LG_SIZE,
    ),
    newData: image(options.dataSize, (data) => data, SM_SIZE),
    force: Number(options.force ?? 0),
    allowSmall: options.allowSmallSize === true,
  };
  if (metaPath === undefined) throw new UsageError("no metadata device argument given");
  if (dataPath === undefined) throw new UsageError("no data device argument given");
  requireNoConflict(slots);
  return { metaPath, dataPath, ...request };
}

/**
 * Parses `-Q COUNT`, and returns the greatest number of slots of which COUNT is a majority. Returns
 * undefined if `-Q` was not given in this form.
 */
function readSlotCount(given: readonly string[]): number | undefined {
  const [text = ""] = given;
  if (given.length !== 1 || !/^\d+$/.test(text)) return undefined;
  const count = Number(text), most = (QUORUM_MAX_SLOTS + 1) / 2;
  if (count >= 1 && count <= most) return 2 * count - 1;
  throw new FsError(EINVAL, `a quorum has 1 to ${most} members, not ${text}`);
}

function asBytes(n: bigint): number {
  if (n > BigInt(Number.MAX_SAFE_INTEGER)) {
    throw new FsError(EINVAL, `${n} is larger than any device: the limit is just under 8 PiB`);
  }
  return Number(n);
}

/** Parses a size limit and rounds it down to whole blocks. A result of 0 means no limit. */
function sizeLimit(which: string, text: string | undefined, unit: number): number {
  if (text === undefined) return 0;
  const bytes = asBytes(parseSize(text));
  const rounded = bytes - bytes % unit;
  if (rounded !== bytes) {
    printLine(`${which} dev size ${bytes} rounded down to ${rounded} bytes`);
  }
  return rounded;
}

async function mkfs(request: Request): Promise<void> {
  const { fmtVers, zoneBlocks } = request;
  const fsid = crypto.getRandomValues(new BigUint64Array(1))[0] as bigint;
  const uuid = randomUuid();
  const now = clockMicroseconds();
  if (isSameFile(request.metaPath, request.dataPath)) {
    throw new FsError(
      EINVAL,
      `${request.dataPath}: is given for both the metadata and the data device`,
    );
  }
  const made: string[] = [];
  const open: BlockDevice[] = [];
  try {
    const { metaPath, dataPath, newMeta, newData, force } = request;
    if (newMeta !== undefined) checkMetaSize(Math.min(newMeta, request.maxMeta || Infinity));
    if (newData !== undefined) checkDataSize(Math.min(newData, request.maxData || Infinity));
    if (newMeta !== undefined) checkImageSize(metaPath, newMeta);
    if (newData !== undefined) checkImageSize(dataPath, newData);
    // Open both devices exclusively before changing either.
    const metaClaim = await claimTarget(metaPath, newMeta, force, made);
    open.push(metaClaim);
    const dataClaim = await claimTarget(dataPath, newData, force, made);
    open.push(dataClaim);
    const small = request.allowSmall;
    const metaBytes = usableSize(metaClaim, "meta", request.maxMeta, small, request.newMeta);
    const dataBytes = usableSize(dataClaim, "data", request.maxData, small, request.newData);
    const { openSlots } = request;
    const slots = request.slots.length > 0 || openSlots !== undefined
      ? request.slots
      : [{ nr: 0, addr: LOOPBACK, port: freePort() }];
    const params = {
      fsid,
      uuid,
      time: now,
      fmtVers,
      metaBytes,
      dataBytes,
      slots,
      keyRecord: newKeyRecord(),
      ...(openSlots === undefined ? {} : { openSlots }),
      ...(zoneBlocks === undefined ? {} : { dataAllocZoneBlocks: zoneBlocks }),
    };
    // Make every check before an existing image is emptied.
    checkMkfsParams(metaClaim.name, dataClaim.name, params);
    closeImages(metaClaim, dataClaim);
    const meta = openTarget(metaClaim, newMeta, open);
    makeFilesystem(meta, openTarget(dataClaim, newData, open), params);
    printSummary(request, fsid, uuid, metaBytes, dataBytes, slots);
  } catch (e) {
    for (const path of made) removeFile(path);
    throw e;
  } finally {
    for (const dev of open) dev.close();
  }
}

/**
 * Returns whether two paths resolve to the same path. A path that does not exist yet is compared as
 * it is written.
 */
const isSameFile = (a: string, b: string): boolean => realPath(a) === realPath(b);

/**
 * Opens a device or image exclusively, without changing it. If `newBytes` asks for a new image and
 * the file is missing, an empty file is created first.
 */
async function claimTarget(
  path: string,
  newBytes: number | undefined,
  force: number,
  made: string[],
): Promise<BlockDevice> {
  if (newBytes !== undefined) makeImage(path, force > 0, made);
  const minBytes = newBytes === undefined ? SM_SIZE : 0;
  const dev = await openToChange(path, { minBytes });
  if (newBytes === undefined) {
    try {
      await checkOverwrite(dev, force);
    } catch (e) {
      dev.close();
      throw e;
    }
  }
  return dev;
}

/** Returns the device to write to. If `newBytes` is given, the image is emptied and resized. */
function openTarget(
  claim: BlockDevice,
  newBytes: number | undefined,
  open: BlockDevice[],
): BlockDevice {
  if (newBytes === undefined) return claim;
  truncateFile(claim.name, 0);
  truncateFile(claim.name, newBytes);
  const dev = openDevice(claim.name, { write: true });
  open.push(dev);
  return dev;
}

/**
 * Throws unless the host's filesystem can hold an image of this size. It tests that with a
 * temporary file, so that no image has been created or emptied if the test fails.
 */
function checkImageSize(path: string, bytes: number): void {
  const dir = path.includes("/") ? path.slice(0, path.lastIndexOf("/") + 1) : ".";
  const trial = `${dir}/.scoutfs-mkfs-${crypto.randomUUID()}`;
  try {
    createFile(trial, { mustBeNew: true });
  } catch {
    return; // `makeImage` reports why no file can be created here.
  }
  try {
    truncateFile(trial, bytes);
  } catch (e) {
    const code = errnoOfFailure(e) ?? EFBIG;
    throw new FsError(
      code,
      `${path}: an image file of ${referenceSize(bytes)} cannot be made here: ${strerror(code)}`,
    );
  } finally {
    removeFile(trial);
  }
}

/**
 * Creates an empty image file. An existing path is accepted only with `-f`, if it is a regular
 * file.
 */
function makeImage(path: string, force: boolean, made: string[]): void {
  try {
    const existing = Deno.statSync(runtimePath(path));
    if (!existing.isFile) {
      throw new FsError(EEXIST, `${path}: not a regular file: --size is for new image files`);
    }
    if (!force) {
      throw new FsError(EEXIST, `${path}: exists already: --size is for new image files`);
    }
  } catch (e) {
    if (!(e instanceof Deno.errors.NotFound)) throw e;
    try {
      createFile(path);
    } catch (why) {
      const code = errnoOfFailure(why) ?? EINVAL;
      throw new FsError(code, `${path}: cannot make the image file: ${strerror(code)}`);
    }
    made.push(path);
  }
}

/**
 * Returns how many bytes of a device to use: its size, or `limit` if that is smaller. Less than 64
 * GiB is accepted only with `-A`, or for a new image file.
 */
function usableSize(
  dev: BlockDevice,
  which: "meta" | "data",
  limit: number,
  allowSmall: boolean,
  newBytes: number | undefined,
): number {
  let size = newBytes ?? dev.size;
  if (limit > size) {
    printLine(
      `Device size limit of ${referenceSize(limit)} for ${which} device is greater than ${
        referenceSize(size)
      } available, ignored.`,
    );
  } else if (limit > 0 && limit < size) {
    printLine(
      `Limiting use of ${referenceSize(size)} ${which} device to ${referenceSize(limit)}`,
    );
    size = limit;
  }
  if (size >= MIN_DEVICE_BYTES) return size;
  const line = `${referenceSize(size)} too small for min ${
    referenceSize(MIN_DEVICE_BYTES)
  } ${which} device`;
  if (allowSmall) printError(`${line}, allowing with -A`);
  else if (newBytes === undefined) throw new FsError(EINVAL, `${line}: -A allows it`);
  else if (which === "meta") {
    printError(
      `note: ${
        referenceSize(size)
      } of metadata suits this program, but the reference implementation ` +
        `reserves about 7 GiB before it allocates`,
    );
  }
  return size;
}

/** Picks a free port on 127.0.0.1, for the default quorum slot of a volume made without `-Q`. */
function freePort(): number {
  const draw = crypto.getRandomValues(new Uint32Array(64));
  for (const n of draw) {
    const port = DEFAULT_PORTS.first + n % DEFAULT_PORTS.count;
    try {
      Deno.listen({ hostname: ipv4Text(LOOPBACK), port }).close();
      return port;
    } catch (e) {
      if (!(e instanceof Deno.errors.AddrInUse)) throw e;
    }
  }
  throw new FsError(EBUSY, "no free port found for the default quorum slot: give one with -Q");
}

/** A version 4 UUID. */
function randomUuid(): Uint8Array {
  const uuid = crypto.getRandomValues(new Uint8Array(16));
  uuid[6] = (uuid[6] as number) & 0x0f | 0x40;
  uuid[8] = (uuid[8] as number) & 0x3f | 0x80;
  return uuid;
}

/** Returns the wall-clock time, rounded to microseconds, for the root directory's timestamps. */
function clockMicroseconds(): { sec: number; nsec: number } {
  const micros = Math.round((performance.timeOrigin + performance.now()) * 1000);
  return { sec: Math.floor(micros / 1e6), nsec: micros % 1e6 * 1000 };
}

function printSummary(
  request: Request,
  fsid: bigint,
  uuid: Uint8Array,
  metaBytes: number,
  dataBytes: number,
  slots: readonly QuorumSlotSetting[],
): void {
  const blocks = (bytes: number, unit: number) => {
    const nr = Math.floor(bytes / unit);
    return `${nr} (${referenceSize(nr * unit, " ")})`;
  };
  const sorted = [...slots].sort((a, b) => a.nr - b.nr);
  printLine(`Created scoutfs filesystem:
  meta device path:       ${printable(request.metaPath)}
  data device path:       ${printable(request.dataPath)}
  fsid:                   ${fsid.toString(16)}
  uuid:                   ${formatUuid(uuid)}
  format version:         ${request.fmtVers}
  64KB metadata blocks:   ${blocks(metaBytes, LG_SIZE)}
  4KB data blocks:        ${blocks(dataBytes, SM_SIZE)}
  quorum config version:  1
  quorum slots:           ${
    request.openSlots !== undefined
      ? `${request.openSlots}, for hosts that mount with server_addr=ADDRESS`
      : sorted.map((s) => `${s.nr}: ${slotAddress(s)}`).join("\n                          ")
  }`);
}
