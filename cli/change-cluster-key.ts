/**
 * `scoutfs change-cluster-key --add | --remove META DATA`: gives a volume a new cluster key, or
 * records that the administrator has chosen to have none (cluster §32.3).
 *
 * Invariant: the record does not change under a cluster that uses the key. Mounts read it only when
 * they start, so old and new mounts would refuse each other.
 */

import { FsError } from "../fs/io/errors.ts";
import { type BlockDevice, openDevice } from "../fs/sys/device.ts";
import { readKeyRecord, writeKeyRecord } from "../fs/volume/key_record.ts";
import { requireUnused } from "../fs/volume/offline.ts";
import { openVolume } from "../fs/volume/open.ts";
import { fingerprintOf } from "../net/keys/keyring.ts";
import { keylessMember } from "../net/quorum/keyless.ts";
import { evidenceOfUse } from "../fs/check/in_use.ts";
import { keysIn } from "./mount/volume_key.ts";
import { type CommandSpec, UsageError } from "./terminal/command.ts";
import { openToChange, refuseReadOnly } from "./terminal/devices.ts";
import { closeImages, newKeyRecord } from "./terminal/new_key.ts";
import { printLine } from "./terminal/output.ts";

export const command: CommandSpec = {
  setup(c) {
    c.argument("[meta-device]", "metadata device or image file")
      .argument("[data-device]", "data device or image file")
      .option("--add", "write a new random key, which replaces any old one")
      .option("--remove", "have no key, so that any host can join, as the kernel module needs")
      .addHelpText(
        "after",
        "\nThe volume must be unmounted on all hosts. --remove also works on a mounted volume\n" +
          "that has no key yet, or whose leader runs the kernel module.",
      )
      .action(async (metaPath, dataPath, { add, remove }) => {
        if (add === remove) throw new UsageError("must specify either --add or --remove");
        if (metaPath === undefined) throw new UsageError("no metadata device argument given");
        if (dataPath === undefined) throw new UsageError("no data device argument given");
        const meta = openDevice(metaPath, { write: true });
        const data = openDevice(dataPath, { write: true });
        [meta, data].forEach(refuseReadOnly);
        const { fsid, superBlock } = openVolume(meta, data);
        if (add || !runsWithoutKey(meta, data, fsid)) {
          requireUnused(meta, superBlock, "change the cluster key");
          for (const path of [metaPath, dataPath]) await openToChange(path);
        }
        const record = add ? newKeyRecord() : { secret: null };
        if (add) closeImages(meta, data);
        writeKeyRecord(meta, data, fsid, record);
        printLine(
          add
            ? `the volume's new cluster key has the fingerprint ${
              fingerprintOf(keysIn(record, fsid)[0])
            }`
            : "the volume has no cluster key: unless the mounts name one, any host can join",
        );
      });
  },
};

/** Whether the volume is in use, by a cluster that does not use a key of the volume. */
function runsWithoutKey(meta: BlockDevice, data: BlockDevice, fsid: bigint): boolean {
  if (evidenceOfUse(meta).length === 0) return false;
  const record = readKeyRecord(meta, () => data, fsid);
  return (!(record instanceof FsError) && !record?.secret) || keylessMember(meta, fsid) !== null;
}
