/**
 * Decides which cluster keys a mount uses: those of its key file if it names one, and otherwise the
 * key that is stored on the volume. Mounts, `status`, `fenced` and `setup` call it.
 *
 * Invariant: a record that cannot be read is an error, and never means that there is no key.
 */

import { EACCES, EINVAL } from "../../format/errno.ts";
import type { KeyRecord } from "../../format/key_record.ts";
import { printable } from "../../format/text.ts";
import type { MountOptions } from "../../fs/engine/options.ts";
import type { Device } from "../../fs/io/device.ts";
import type { Ipv4Addr } from "../../fs/io/env.ts";
import { FsError } from "../../fs/io/errors.ts";
import { isLoopback } from "../../fs/io/networks.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { formatAddr } from "../../fs/sys/sockets.ts";
import { readKeyRecord } from "../../fs/volume/key_record.ts";
import type { Volume } from "../../fs/volume/open.ts";
import { type ClusterKey, deriveKey, NO_KEYS } from "../../net/keys/keyring.ts";
import { slotsOf } from "../../net/quorum/blocks.ts";
import { keylessMember } from "../../net/quorum/keyless.ts";
import type { Leader } from "../../net/quorum/leader.ts";
import { exposedImage } from "../terminal/new_key.ts";
import type { Guarded } from "./guard.ts";
import { readKeys } from "./key_file.ts";
import type { WorkerInit } from "./messages.ts";
import type { NodeRecord } from "./node_record.ts";

/** The command line that adds or removes the key of the volume on these devices. */
export const keyCommand = (option: "--add" | "--remove", meta: string, data: string): string =>
  `\`scoutfs change-cluster-key ${option} ${printable(meta)} ${printable(data)}\``;

export const whyKeyIsUnknown = ({ message }: FsError): string =>
  `the volume's cluster key is unknown (${message}): unmount the volume everywhere ` +
  "and run `scoutfs change-cluster-key --add`, or mount with cluster_key=FILE on every host";

/** Returns the keys that a record stands for. Throws FsError if the record is unknown. */
export function keysIn(record: KeyRecord | null | FsError, fsid: bigint): readonly ClusterKey[] {
  if (record instanceof FsError) throw new FsError(record.errno, whyKeyIsUnknown(record));
  return record?.secret ? [deriveKey(record.secret.toHex(), fsid)] : NO_KEYS;
}

/** Returns the keys for a new mount. Throws FsError if the mount must not use them. */
export async function keysForMount(
  guarded: Guarded,
  options: MountOptions,
): Promise<readonly ClusterKey[]> {
  const { meta, data, volume: { fsid } } = guarded;
  if (options.clusterKey !== "") return await readKeys(options.clusterKey, fsid);
  const keys = keysIn(readKeyRecord(meta, () => data, fsid), fsid);
  if (keys[0] === null) return keys;
  refuseExposed(guarded, options);
  const { quorumSlotNr, serverAddr, assumeFenced } = options;
  const isOwn = (slot: number, { addr, port }: Ipv4Addr) =>
    slot === quorumSlotNr || (addr === serverAddr?.addr && port === serverAddr.port);
  const keyless = assumeFenced ? null : keylessMember(meta, fsid, isOwn);
  if (keyless !== null) throw keylessError(keyless, meta, data);
  return keys;
}

/** Whether a mount with these options and keys uses the key that is stored on the volume. */
export const usesVolumeKey = (options: MountOptions, keys: readonly ClusterKey[]): boolean =>
  options.clusterKey === "" && keys[0] !== null;

/**
 * Returns the check that keeps a mount from offering the volume's key to a leader that may run the
 * kernel module, or undefined if the mount does not use that key. The check calls `onRefused`,
 * unless that leader is known to be dead, so that another one will follow.
 */
export function leaderGuard(
  { meta, data, fsid }: Volume,
  { options, keys }: Pick<WorkerInit, "options" | "keys">,
  onRefused: (why: FsError) => void,
): ((leader: Leader) => string | null) | undefined {
  if (!usesVolumeKey(options, keys)) return undefined;
  let judgedTerm = -1;
  return ({ addr, term, hasDiskHeartbeat }) => {
    if (hasDiskHeartbeat) return null;
    const refusal = keylessError(addr, meta, data);
    try {
      if (term !== judgedTerm && !options.assumeFenced && keylessMember(meta, fsid) !== null) {
        onRefused(refusal);
      }
      judgedTerm = term;
    } catch (e) {
      if (!(e instanceof FsError)) throw e; // The next attempt reads the device again.
    }
    return refusal.message;
  };
}

const keylessError = (member: Ipv4Addr, meta: Device, data: Device): FsError =>
  new FsError(
    EINVAL,
    `the member at ${formatAddr(member)} runs the kernel module, or version 0.4 or earlier, and ` +
      `cannot use the volume's cluster key: ${keyCommand("--remove", meta.name, data.name)} ` +
      "lets any host join",
  );

/** Refuses an image from which other users can read the key, if other hosts could use it. */
function refuseExposed({ meta, data, volume }: Guarded, { serverAddr }: MountOptions): void {
  const members = [...slotsOf(volume.superBlock.qconf), serverAddr];
  if (members.every((member) => member === null || isLoopback(member.addr))) return;
  const image = exposedImage(meta) ?? exposedImage(data);
  if (image === null) return;
  throw new FsError(
    EACCES,
    `${image.name}: other users can read the volume's cluster key in it; chmod 600 it`,
  );
}

/** Returns the keys of a running mount. Throws FsError. */
export async function keysOfMount(
  { fsid: hex, clusterKey = "", keyDevices }:
    & Pick<NodeRecord, "fsid">
    & Partial<Pick<NodeRecord, "clusterKey" | "keyDevices">>,
): Promise<readonly ClusterKey[]> {
  const fsid = BigInt(`0x${hex}`);
  if (keyDevices === undefined) return await readKeys(clusterKey, fsid);
  using opened = new DisposableStack();
  const open = (path: string) =>
    opened.adopt(openDevice(path, { write: false }), (device) => device.close());
  return keysIn(readKeyRecord(open(keyDevices.meta), () => open(keyDevices.data), fsid), fsid);
}
