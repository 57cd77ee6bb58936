/**
 * A disk array: a guest of its own that exports two disks by Linux's iSCSI target, LIO. It is reached
 * through a port on loopback. `tgt` would not do, since it does not know PREEMPT AND ABORT.
 */

import { freePort } from "../bench/beds.ts";
import { Rack } from "./guests.ts";
import type { Kernel } from "./system.ts";

/** Four guests with two each would mostly wait for each other. */
const ONE_PROCESSOR = ["-smp", "1"];
const TARGET = "iqn.2026-01.invalid.scoutfs:array";
const INITIATOR = "iqn.2026-01.invalid.scoutfs:";
const CORE = "/sys/kernel/config/target/core/iblock_0";

/** Of the array and of its hosts, each after what it needs. */
export const SCSI_MODULES = [
  ...["crct10dif_common", "crct10dif_generic", "crc-t10dif", "crc32c_generic", "crc64"],
  ...["crc64_rocksoft_generic", "crc64-rocksoft", "t10-pi", "sd_mod"],
  ...["dm-mod", "dm-multipath", "dm-round-robin"],
  ...["configfs", "target_core_mod", "target_core_iblock", "iscsi_target_mod"],
];

/**
 * The array never asks whether a host is there, so a frozen one keeps its sessions. QEMU would come
 * back with new ones, which have no key even if nobody has fenced it.
 */
const SET_UP = `ip addr add 10.0.2.15/24 dev eth1; ip link set eth1 up
mkdir -p /var/target/pr; mount -t configfs configfs /sys/kernel/config
group=/sys/kernel/config/target/iscsi/${TARGET}/tpgt_1
mkdir /sys/kernel/config/target/iscsi; mkdir -p $group
lun=0
for disk in vda vdb; do
  mkdir -p ${CORE}/$disk $group/lun/lun_$lun
  echo udev_path=/dev/$disk >${CORE}/$disk/control; echo 1 >${CORE}/$disk/enable
  echo 5c000000000$lun >${CORE}/$disk/wwn/vpd_unit_serial
  ln -s ${CORE}/$disk $group/lun/lun_$lun/disk
  lun=$((lun + 1))
done
cd $group; mkdir np/0.0.0.0:3260
for name in host0 host1 host2; do for path in 0 1; do for lun in 0 1; do
  acl=acls/${INITIATOR}$name-path\${path}lun$lun
  mkdir -p $acl/lun_$lun; ln -s $group/lun/lun_$lun $acl/lun_$lun/disk
  echo 0 >$acl/attrib/nopin_timeout
done; done; done
echo 0 >attrib/authentication
echo 1 >enable`;

export class LioArray implements AsyncDisposable {
  readonly #port = freePort();
  readonly #rack: Rack;

  constructor(dir: string, kernel: Kernel, diskBytes: number) {
    Deno.mkdirSync(dir);
    this.#rack = new Rack(dir, [kernel], diskBytes, () => [
      ...ONE_PROCESSOR,
      ...["-netdev", `user,id=san,restrict=on,hostfwd=tcp:127.0.0.1:${this.#port}-:3260`],
      ...["-device", "virtio-net-pci,netdev=san,romfile="],
    ]);
  }

  async powerOn(): Promise<void> {
    const [guest] = this.#rack.guests;
    await guest.powerOn();
    await guest.sh(SET_UP);
  }

  /** Whether the second disk knows reservations. */
  async offerReservations(isOn: boolean): Promise<void> {
    await this.#rack.guests[0].sh(`echo ${Number(isOn)} >${CORE}/vdb/attrib/emulate_pr`);
  }

  /** The keys of both disks as the array itself lists them, in hexadecimal and without repeats. */
  async keys(): Promise<string[]> {
    const listed = await this.#rack.guests[0].sh(`cat ${CORE}/vd?/pr/res_pr_registered_i_pts`);
    return [...new Set([...listed.matchAll(/Key: 0x(\w+)/g)].map((m) => m[1]))].sort();
  }

  /** In the guest, disk D on path P is the SCSI device 0:0:P:D. Each path is a session of its own. */
  qemuArguments(host: number, paths: number): string[] {
    const attach = (path: number, lun: number) => {
      const id = `path${path}lun${lun}`;
      return [
        "-blockdev",
        `iscsi,node-name=${id},transport=tcp,portal=127.0.0.1:${this.#port},target=${TARGET},` +
        `lun=${lun},initiator-name=${INITIATOR}host${host}-${id}`,
        ...["-device", `scsi-block,drive=${id},scsi-id=${path},lun=${lun}`],
      ];
    };
    const disks = Array.from({ length: paths }, (_, path) => [attach(path, 0), attach(path, 1)]);
    return [...ONE_PROCESSOR, "-device", "virtio-scsi-pci", ...disks.flat(2)];
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#rack[Symbol.asyncDispose]();
  }
}
