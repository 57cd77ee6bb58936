/**
 * Turns the arguments of `scoutfs setup` into a plan: the files to write and the unit to start.
 * Nothing is changed here. apply.ts carries out the plan.
 */

import { randomBytes } from "node:crypto";
import { basename, resolve } from "node:path";
import { QUORUM_EVENT_BEGIN } from "../../format/constants.ts";
import { parseMountOptions } from "../../fs/engine/options.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { parseIpv4 } from "../../fs/io/networks.ts";
import { mountAt } from "../../fs/sys/mount_table.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { mayRun } from "../../net/quorum/blocks.ts";
import { votesNeeded } from "../../net/quorum/election.ts";
import { FENCE_FILES, FENCE_HOME } from "../fenced/host_table.ts";
import { CHANGE_SLOT, checkCanBind } from "../mount/guard.ts";
import { checkNotCovered } from "../mount/paths.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { devicePath } from "../terminal/device_tags.ts";
import { type ArchiveChoices, planArchive } from "./archive.ts";
import {
  type Cluster,
  clusterOn,
  CONFIG_DIR,
  confText,
  definedVolumes,
  type Definition,
  runningMount,
  textOf,
} from "./definitions.ts";
import { lastingName } from "./file_risks.ts";
import { type Membership, membershipOf } from "./membership.ts";
import { propertyOf } from "./systemd.ts";

const KEY_FILE = "cluster.key";
const KEY_OPTION = `cluster_key=${CONFIG_DIR}/${KEY_FILE}`;
const SINGLE_HOST = "the volume is for one host; `scoutfs change-quorum-config` lets others join";

export interface Arguments extends ArchiveChoices {
  readonly meta: string;
  readonly data: string;
  readonly mountpoint: string;
  readonly archive?: string;
  readonly address?: string;
  readonly fence: string;
  readonly fenceArgs?: string;
  readonly controller?: readonly string[];
  readonly passwordFile?: string;
  readonly options?: readonly string[];
  readonly name?: string;
  readonly force?: boolean;
}

export interface PlannedFile {
  /** The file's name in CONFIG_DIR. */
  readonly name: string;
  readonly text: string;
  readonly mode: number;
}

export interface Plan {
  readonly volume: Definition & { readonly unit: string };
  /** The files to write. Files that already have the right contents are left out. */
  readonly files: readonly PlannedFile[];
  /** Whether enough members will be running to elect a leader, once this host has joined. */
  readonly hasMajority: boolean;
  /** The arguments of `scoutfs archive init`, or null without `--archive`. */
  readonly archiveInit: readonly string[] | null;
  readonly warnings: readonly string[];
}

/** Throws FsError or UsageError. */
export function planOf(args: Arguments): Plan {
  const [meta, data] = [args.meta, args.data].map((name) => nameToWrite(name, args.force === true));
  const mountpoint = plain(resolve(args.mountpoint)), name = args.name ?? basename(mountpoint);
  if (!/^\w[\w.-]*$/.test(name) || /^(fstab-.*|pdu|scoutfs-fenced)$/.test(name)) {
    throw invalidValue(`'${name}' cannot name the unit: choose another with --name`);
  }
  const cluster = clusterOn({ meta, data }, args.fence === "scsi");
  const membership = membershipOf(args.address && plain(args.address), cluster);
  const source = `${CONFIG_DIR}/${name}.conf`, { own, isSingleHost } = membership;
  const hasKeyFile = !isSingleHost && needsKeyFile(args, source, cluster);
  const options = optionsOf(args, membership, hasKeyFile);
  if (isSingleHost && args.controller !== undefined) {
    throw invalidValue(`--controller is of no use, since ${SINGLE_HOST}`);
  }
  const volume = {
    source,
    unit: `scoutfs@${name}`,
    meta,
    data,
    mountpoint,
    options,
  };
  if (propertyOf(volume.unit, "LoadState") !== "loaded") {
    throw invalidValue(
      `systemd cannot load ${volume.unit}: setup needs the Debian package or the RPM`,
    );
  }
  refuseConflicts(volume);
  refuseSecondSlot(volume.source, own, cluster);
  const others = cluster.slots.filter(({ addr }) => addr.addr !== own.addr);
  const isFirst = cluster.mounts.length === 0 &&
    others.every(({ events }) => events[QUORUM_EVENT_BEGIN].rid === 0n);
  const files = [...hasKeyFile ? newKey(isFirst) : [], ...isSingleHost ? [] : ipmiFiles(args), {
    name: `${name}.conf`,
    text: confText(volume),
    mode: 0o644,
  }]
    .filter((file) => mustWrite(file, args.force === true));
  const hasMajority =
    others.filter(mayRun).length + 1 >= votesNeeded(Math.max(1, cluster.slots.length));
  const archive = args.archive === undefined ? null : planArchive(args.archive, volume, args);
  if (archive?.isNew && !hasMajority) {
    throw invalidValue(
      "--archive needs the mounted volume: first set up a majority of the members",
    );
  }
  const warnings = isSingleHost ? unusedOnSingleHost(args) : [];
  files.push(...archive?.files ?? []);
  return { volume, files, hasMajority, archiveInit: archive?.initArgs ?? null, warnings };
}

/**
 * Returns the name by which the unit is to find a device. A name that is already in a definition
 * stays unless `force` is set, so that the command which wrote it can be repeated.
 */
function nameToWrite(given: string, force: boolean): string {
  const name = plain(devicePath(given) === given ? resolve(given) : given);
  const isDefined = definedVolumes().some(({ meta, data }) => meta === name || data === name);
  return isDefined && !force ? name : lastingName(name);
}

function unusedOnSingleHost({ address, fence }: Arguments): string[] {
  const unused = [
    ...address === undefined || address.startsWith("127.") ? [] : ["--address"],
    ...["none", "scsi"].includes(fence) ? [] : ["--fence"],
  ];
  return unused.length === 0 ? [] : [`setup ignores ${unused.join(" and ")}, since ${SINGLE_HOST}`];
}

/**
 * Returns `value`, or throws if it has a character that is special in the unit's configuration file
 * or in mount options.
 */
function plain(value: string, forbidden = /[\s,"'\\\p{C}]/u): string {
  const [found] = forbidden.exec(value) ?? [];
  if (found === undefined) return value;
  throw invalidValue(`${value}: setup cannot write a value with ${JSON.stringify(found)} in it`);
}

/**
 * Whether the mount is to use KEY_FILE. A volume with a record of its own key needs no file. But a
 * host that already uses the file keeps it, or else it would no longer agree with the other hosts.
 */
function needsKeyFile({ options = [] }: Arguments, source: string, cluster: Cluster): boolean {
  if (/(^|,)cluster_key=/.test(options.join())) return false;
  const old = definedVolumes().find((volume) => volume.source === source)?.options ?? "";
  return cluster.keyRecord === null || old.split(",").includes(KEY_OPTION);
}

function optionsOf(args: Arguments, membership: Membership, hasKeyFile: boolean): string {
  const further = args.options ?? [];
  const [taken] =
    /(?<=^|,)(metadev_path|server_addr|quorum_slot_nr|assume_fenced|fence_run(_args)?)(?=[=,]|$)/
      .exec(further.join()) ?? [];
  if (taken !== undefined) throw new UsageError(`--options cannot have ${taken}`);
  const options = [
    membership.option,
    ...hasKeyFile ? [KEY_OPTION] : [],
    // A single host has nobody to run a fence command for.
    ...fenceOptions(args).filter((word) =>
      !membership.isSingleHost || !word.startsWith("fence_run")
    ),
    ...further,
  ].join();
  parseMountOptions(plain(options, /["'\\\p{C}]/u));
  return options;
}

function fenceOptions({ fence, fenceArgs }: Arguments): string[] {
  if (fence === "scsi" || fence === "none") {
    if (fenceArgs !== undefined) {
      throw new UsageError(`--fence-args goes with a command, not with ${fence}`);
    }
    return fence === "scsi" ? ["fence=scsi"] : [];
  }
  const isOurs = FENCE_FILES.has(fence);
  if (!isOurs && !fence.startsWith("/")) {
    throw new UsageError(
      `--fence ${fence}: the ways are scsi, ipmi, pdu, aws, and a command's absolute path`,
    );
  }
  const words = fenceArgs?.trim() ?? (isOurs ? "--restart" : "");
  const run = `fence_run=${isOurs ? `${FENCE_HOME}/${fence}` : plain(fence)}`;
  return words === "" ? [run] : [run, `fence_run_args=${plain(words, /,/)}`];
}

function refuseConflicts(volume: Plan["volume"]): void {
  const { mountpoint, meta, source, unit } = volume;
  const isSame = (a: string, b: string) => realPath(devicePath(a)) === realPath(devicePath(b));
  const other = definedVolumes().find((v) =>
    v.source !== source && (isSame(v.mountpoint, mountpoint) || isSame(v.meta, meta))
  );
  if (other !== undefined) {
    throw invalidValue(
      `${other.source} mounts ${other.data} at ${other.mountpoint} already; setup --check examines that`,
    );
  }
  const namesake = definedVolumes().find((v) =>
    v.source === source && !isSame(v.mountpoint, mountpoint) && !isSame(v.meta, meta)
  );
  if (namesake !== undefined) {
    throw invalidValue(
      `${source} is of another volume, at ${namesake.mountpoint}: choose a name with --name`,
    );
  }
  checkNotCovered(mountpoint);
  if (runningMount(volume) !== undefined && propertyOf(unit, "ActiveState").startsWith("activ")) {
    return;
  }
  if (mountAt(realPath(mountpoint))?.target === realPath(mountpoint)) {
    throw invalidValue(`${mountpoint}: something else than ${unit} is mounted there`);
  }
  const isUsable = !exists(mountpoint) ||
    (Deno.statSync(mountpoint).isDirectory && [...Deno.readDirSync(mountpoint)].length === 0);
  if (!isUsable) throw invalidValue(`${mountpoint}: is not an empty directory`);
}

/**
 * Refuses a new address for a host whose old address still has a quorum slot. The host would take a
 * second slot, or become a client, and the cluster would miss the old member for ever.
 */
function refuseSecondSlot(source: string, own: Ipv4Addr, { slots }: Cluster): void {
  const old = definedVolumes().find((volume) => volume.source === source)?.options
    .match(/(?<=^|,)server_addr=([\d.]+)/)?.[1];
  const hasSlot = (addr: number | null) => slots.some((slot) => slot.addr.addr === addr);
  if (old === undefined || !hasSlot(parseIpv4(old)) || hasSlot(own.addr)) return;
  checkCanBind({ ...own, port: 0 });
  throw invalidValue(`this host's quorum slot has the address ${old}: ${CHANGE_SLOT}`);
}

/**
 * Plans the key file if it is missing. Only the first host may generate a key, because a second key
 * would split the cluster.
 */
function newKey(isFirst: boolean): PlannedFile[] {
  if (exists(`${CONFIG_DIR}/${KEY_FILE}`)) return [];
  if (isFirst) {
    return [{ name: KEY_FILE, text: `${randomBytes(32).toString("base64")}\n`, mode: 0o600 }];
  }
  throw invalidValue(
    `${CONFIG_DIR}/${KEY_FILE} is missing, and the volume has been mounted: copy the key from another host, with scp -p`,
  );
}

function ipmiFiles({ fence, controller, passwordFile }: Arguments): PlannedFile[] {
  const files: PlannedFile[] = [];
  if (fence !== "ipmi" && (controller ?? passwordFile) !== undefined) {
    throw new UsageError("--controller and --password-file go with --fence ipmi only");
  }
  if (controller !== undefined) {
    const pairs = controller.map((pair) => {
      const [, address = "", name] = /^(.*)=(\w[\w.:-]*)$/.exec(pair) ?? [];
      if (parseIpv4(address) === null) {
        throw new UsageError(`--controller ${pair}: is not ADDRESS=NAME`);
      }
      return [address, name];
    });
    const twice = pairs.flat().find((word, i, all) => all.indexOf(word) !== i);
    if (twice !== undefined) throw new UsageError(`--controller names ${twice} twice`);
    files.push({
      name: "bmc",
      text: pairs.map((pair) => `${pair.join(" ")}\n`).join(""),
      mode: 0o644,
    });
  }
  if (passwordFile !== undefined) {
    const [, password] = /^(.+)\n*$/.exec(textOf(passwordFile) ?? "") ?? [];
    if (password === undefined) throw invalidValue(`${passwordFile}: is no file of one line`);
    files.push({ name: "bmc.password", text: `${password}\n`, mode: 0o600 });
  }
  return files;
}

function mustWrite({ name, text }: PlannedFile, force: boolean): boolean {
  const path = `${CONFIG_DIR}/${name}`, present = textOf(path);
  if (present === null || present === text || force) return present !== text;
  throw invalidValue(`${path}: differs from what these arguments mean; --force replaces it`);
}

/** Calls `use` with a temporary directory that has the contents planned for CONFIG_DIR. */
export async function withPlannedFiles<T>(
  { files }: Plan,
  use: (dir: string) => Promise<T>,
): Promise<T> {
  const dir = Deno.makeTempDirSync({ prefix: "scoutfs-setup-" });
  try {
    for (const { name, text, mode } of files) {
      Deno.writeTextFileSync(`${dir}/${name}`, text, { mode });
    }
    for (const { name } of exists(CONFIG_DIR) ? Deno.readDirSync(CONFIG_DIR) : []) {
      if (!exists(`${dir}/${name}`)) Deno.symlinkSync(`${CONFIG_DIR}/${name}`, `${dir}/${name}`);
    }
    return await use(dir);
  } finally {
    Deno.removeSync(dir, { recursive: true });
  }
}
