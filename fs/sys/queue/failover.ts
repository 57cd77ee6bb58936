/**
 * Tells `SystemQueue` whether a device is reached over a path that can fail over. Such a device may
 * answer in microseconds for months and then not at all for a minute, and a synchronous call would
 * freeze the whole mount for that time.
 */

import { readFile } from "../host_record.ts";
import { exists, realPath } from "../paths.ts";

const entriesOf = (dir: string): string[] =>
  exists(dir) ? Array.from(Deno.readDirSync(dir), ({ name }) => `${dir}/${name}`) : [];

/**
 * Whether the block device with the sysfs directory `dir` is, or lies on, a multipath device, a SCSI
 * disk, or an NVMe namespace that is not attached by PCIe.
 */
export function mayFailOver(dir: string): boolean {
  if (exists(`${dir}/partition`)) return mayFailOver(realPath(dir).replace(/\/[^/]+$/, ""));
  if (readFile(`${dir}/dm/uuid`)?.startsWith("mpath-")) return true;
  if (exists(`${dir}/device/scsi_disk`)) return true;
  // With NVMe's own multipathing, `device` is a subsystem, which lists its controllers.
  const controllers = entriesOf(`${dir}/device`).filter((path) => /\/nvme\d+$/.test(path));
  const isRemote = (controller: string) =>
    (readFile(`${controller}/transport`)?.trim() ?? "pcie") !== "pcie";
  return [`${dir}/device`, ...controllers].some(isRemote) ||
    entriesOf(`${dir}/slaves`).some(mayFailOver);
}
