/** Devices, mount points, files and working directories of any name, on every kind of command line. */

import { adminTest } from "../helpers/admin.ts";

for (const [loop, name] of [[1, String.raw`caf\xe9`], [0, String.raw`\xff\xc3 %s\\ \xc3\xa4`]]) {
  adminTest(
    `everything may be called ${name}`,
    `export SCOUTFS_LOOP=${loop}; n=$'${name}'; install_helpers
    mkdir "$n"; cd "$n"; mkdir "mnt$n"
    scoutfs mkfs --size 256M "meta$n" "$PWD/data$n"
    fails 1 'exists already' scoutfs mkfs --size 256M "meta$n" "data$n"
    mount -t scoutfs -o "metadev_path=meta$n,quorum_slot_nr=0" "data$n" "mnt$n"
    echo kept >"mnt$n/$n"
    scoutfs stats "mnt$n" | grep -aF "$PWD/mnt$n  f."
    (cd "mnt$n"; scoutfs df; scoutfs stat "$n")
    is "$(cat $SCOUTFS_RUNTIME_DIR/fs/scoutfs/*/mount_options/quorum_slot_nr)" 0
    scoutfs fsck --online "mnt$n"
    scoutfs mount -o "metadev_path=meta$n" "data$n" $MNT 2>&1 | grep -aF "mounted at $PWD/mnt$n by"
    down "$PWD/mnt$n"
    scoutfs metadump "meta$n" "dump$n"
    scoutfs metarestore "dump$n" "copy$n"
    dd if=/dev/zero of="data$n" bs=4K seek=16 count=1 conv=notrunc
    fails 1 '' scoutfs fsck -y --trust-data-device --temp-dir "$PWD" --undo "undo$n" "meta$n" "data$n"
    scoutfs fsck --undo-apply "undo$n" "meta$n" "data$n"
    fails 1 '' scoutfs fsck -y --trust-data-device "meta$n" "data$n"
    (umask 077; head -c 32 /dev/urandom | base64 >../key)
    scoutfs mount -o "metadev_path=copy$n,quorum_slot_nr=0,cluster_key=$(dirname $MNT)/key" "data$n" "mnt$n"
    is "$(cat "mnt$n/$n")" kept
    kill $(server); released
    is "$(echo *)" "copy$n data$n dump$n meta$n mnt$n undo$n"`,
  );
}
