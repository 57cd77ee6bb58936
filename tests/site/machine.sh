#!/bin/bash
# The hardware of the test site: `machine.sh VERB SITE [NR]`, where SITE is a directory.
#
# A host is a container of systemd-nspawn with its own root disk, boot id, control group, network
# card and pair of loop devices over the site's two images. It is on while SITE/shared/power/NR.on
# exists: it boots when somebody makes that file, and loses its power when somebody makes NR.cut. Hosts
# see SITE/shared as /site, and in it a file server's disk as /site/nas.
set -eu
shopt -s nullglob
verb=$1 site=$2 nr=${3:-}
name=scoutfs-${site##*/} host=$site/host$nr power=$site/shared/power/$nr

# The host's control group in each hierarchy that systemd uses, below ours.
groups() {
  local unified=$(sed -n 's/^0:://p' /proc/self/cgroup) named=$(sed -n 's/.*:name=systemd://p' /proc/self/cgroup)
  findmnt -rno TARGET -t cgroup2 | sed "s|\$|$unified/$name-$nr|;q"
  [ -z "$named" ] || echo "/sys/fs/cgroup/systemd$named/$name-$nr"
}

# Nothing leaves the host from here on, not even the end of its connections.
cut() {
  local init=$(cat "$power.on") pid
  [ -n "$init" ] || return 0
  ip -n "$name" link set "vb-host$nr" down || true
  kill -9 "$init" || true
  # The mount's watchdog is gone too, and a thread of the mount may wait for the mount itself.
  sleep 0.5
  for pid in $(find "$(groups | head -1)" -name cgroup.threads -exec cat {} +); do
    for device in $(grep -s ' - fuse[a-z]*\.scoutfs ' "/proc/$pid/mountinfo" | awk '{ print $3 }'); do
      unshare -m sh -c "mount -t fusectl none /mnt && echo 1 >/mnt/$((${device%:*} << 20 | ${device#*:}))/abort" || true
    done
  done
}

# Until the host is off. systemd-nspawn exits with 133 when the host wants to boot again.
run() {
  local group status=133 init
  for group in $(groups); do mkdir -p "$group"; done
  while [ $status = 133 ]; do
    (
      for group in $(groups); do echo $BASHPID >"$group/cgroup.procs"; done
      SYSTEMD_NSPAWN_LOCK=0 exec nsenter --net="/run/netns/$name" unshare -m sh -c 'mount -t tmpfs run /run && exec "$@"' - \
        systemd-nspawn --boot --register=no --keep-unit --console=pipe --link-journal=no --resolv-conf=off \
        --directory="$host/root" --machine="host$nr" --network-bridge=lan --bind="$site/shared:/site" \
        --bind="$(cat "$host/meta"):/dev/sdb" --bind="$(cat "$host/data"):/dev/sdc" \
        --bind=/dev/fuse --bind=/dev/loop-control
    ) &
    while kill -0 $! 2>/dev/null; do
      for init in $(cat "/proc/$!/task/$!/children" || true); do
        [ ! -s "$power.on" ] && [ "$(cat "/proc/$init/comm")" = systemd ] && echo "$init" >"$power.on"
      done
      if [ -e "$power.cut" ]; then cut; fi
      sleep 0.2
    done
    wait $! && status=0 || status=$?
    : >"$power.on"
    ip -n "$name" link delete "vb-host$nr" 2>/dev/null || true
    for group in $(groups); do find "$group" -mindepth 1 -depth -type d -delete || true; done
    [ ! -e "$power.cut" ] || break
  done
  rmdir $(groups) || true
  rm -f "$power.cut" "$power.on"
}

# Prints a loop device that reaches the image through a process, which signals can stop or make fail.
attach_by_path() {
  local path=$host/$1.path
  mkdir "$path"
  setsid "$site/slowdisk" "$site/$1.img" 0 "$path" </dev/null >/dev/null 2>&1 &
  echo $! >"$path.pid"
  until [ -e "$path/disk" ]; do kill -0 $!; sleep 0.1; done
  losetup -f --show --direct-io=on "$path/disk"
}

case $verb in
build) # NR is the number of hosts. The layers of their root disks follow, and "paths" if paths can fail.
  mkdir -p "$site"/shared/{power,archive,bin,nas}
  # The overlay hides that the disk is memory, where no archive may lie.
  mkdir "$site/nas"; mount -t tmpfs -o size=8G,mode=755 nas "$site/nas"; mkdir "$site"/nas/{lower,upper,work}
  mount -t overlay -o "lowerdir=$site/nas/lower,upperdir=$site/nas/upper,workdir=$site/nas/work" nas "$site/shared/nas"
  truncate -s 4G "$site"/{meta,data}.img
  [ -z "${5:-}" ] || cc -o "$site/slowdisk" "${0%/*}/../helpers/slowdisk.c" $(pkg-config --cflags --libs fuse3)
  ip netns add "$name"
  ip -n "$name" link add lan up type bridge
  for host in $(seq -f "$site/host%g" "$nr"); do
    mkdir -p "$host"/{root,upper,work}
    mount -t overlay root -o "lowerdir=$4,upperdir=$host/upper,workdir=$host/work" "$host/root"
    for disk in meta data; do
      if [ -z "${5:-}" ]; then losetup -f --show "$site/$disk.img"; else attach_by_path $disk; fi >"$host/$disk"
    done
    setsid -f "$0" standby "$site" "${host##*host}" </dev/null >>"$host/console" 2>&1
  done
  ;;
standby)
  while [ -d "$host" ]; do
    if [ -e "$power.on" ]; then run; else rm -f "$power.cut"; fi
    sleep 0.2
  done
  ;;
remove)
  for pid in "$site"/host*/*.path.pid; do kill -CONT "$(cat "$pid")" || true; done
  for on in "$site"/shared/power/*.on; do
    : >"${on%on}cut"
    while [ -e "$on" ]; do sleep 0.1; done
  done
  for disk in "$site"/host*/root "$site/shared/nas" "$site/nas"; do
    ! mountpoint -q "$disk" || umount -l "$disk"
  done
  for image in "$site"/*.img "$site"/host*/*.path/disk; do losetup -nO NAME -j "$image" | xargs -r losetup -d; done
  for path in "$site"/host*/*.path; do
    umount -l "$path" || true
    kill -9 "$(cat "$path.pid")" || true
  done
  [ ! -e "/run/netns/$name" ] || ip netns delete "$name"
  rm -rf --one-file-system "$site"
  ;;
esac
