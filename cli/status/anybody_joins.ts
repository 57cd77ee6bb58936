/**
 * Tells `scoutfs status` whether hosts without a cluster key can join, although the administrator
 * has not chosen that with `change-cluster-key --remove`.
 */

import { printable } from "../../format/text.ts";
import { isLoopback } from "../../fs/io/networks.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { isIntact, readKeyCopy } from "../../fs/volume/key_record.ts";
import type { Census } from "../../net/census.ts";
import type { ClusterKey } from "../../net/keys/keyring.ts";
import { keyCommand } from "../mount/volume_key.ts";

/** Returns the warning, or null. Throws FsError if the metadata device cannot be opened. */
export function whyAnybodyJoins(
  mount: { fsid: string; meta: string; data?: string; clusterKey?: string },
  { slots }: Pick<Census, "slots">,
  keys: readonly ClusterKey[],
): string | null {
  // No other host can reach a loopback address.
  if (!keys.includes(null) || slots.every(({ addr }) => isLoopback(addr.addr))) return null;
  const { meta, data = "DATA-DEVICE", clusterKey = "" } = mount;
  // Leave the copy on the data device alone, since that device may hang.
  using opened = new DisposableStack();
  const device = opened.adopt(openDevice(meta, { write: false }), (device) => device.close());
  const record = readKeyCopy(device, "meta", BigInt(`0x${mount.fsid}`));
  if (isIntact(record) && record.secret === null) return null;
  const cure = clusterKey !== ""
    ? `remove the line "none" from ${printable(clusterKey)} on every host`
    : isIntact(record)
    ? "this mount is too old for the volume's key, or runs the kernel module: unmount the volume everywhere, " +
      `and then mount it with this version, or accept that with ${
        keyCommand("--remove", meta, data)
      }`
    : `unmount the volume everywhere and run ${
      keyCommand("--add", meta, data)
    }, or accept that with --remove`;
  return `hosts without a cluster key can join: ${cure}`;
}
