# radosgw.sh S3-PORT MONITOR-PORT, in an empty directory: see radosgw.ts. Prints a line when the
# server answers, and ends it when standard input is closed.
set -eu
exec 3>&1 >said 2>&1
trap 'kill -9 $(jobs -p) || true; wait' EXIT
cache=${XDG_CACHE_HOME:-$HOME/.cache}/scoutfs-tests
root=$cache/ceph

unpack() {
  local new=$root.new
  rm -rf "$new"
  mkdir -p "$new"/apt/{archives,lists}/partial
  local apt=(apt-get -qy -o Debug::NoLocking=1 -o Acquire::Retries=3
    -o "Dir::Cache::archives=$new/apt/archives" -o "Dir::State::lists=$new/apt/lists")
  "${apt[@]}" update
  "${apt[@]}" install --download-only --reinstall --no-install-recommends \
    radosgw ceph-mon ceph-osd ceph-base ceph-common python3-rados
  for package in "$new"/apt/archives/*.deb; do dpkg -x "$package" "$new"; done
  rm -r "$new/apt"
  mv "$new" "$root"
}
# A guest of tests/kernels cannot write to the cache, so its host has unpacked the packages.
if [ ! -d "$root" ]; then
  mkdir -p "$cache"
  { flock 4; [ -d "$root" ] || unpack; } 4>"$cache/ceph.lock"
fi

lib=lib/$(uname -m)-linux-gnu
export PATH=$PATH:$root/usr/bin CEPH_CONF=$PWD/ceph.conf
export LD_LIBRARY_PATH=$root/usr/$lib:$root/usr/$lib/ceph:$root/$lib:$root/usr/lib:/usr/$lib/ceph
export PYTHONPATH=$root/usr/lib/python3/dist-packages
fsid=$(</proc/sys/kernel/random/uuid) osd=$(</proc/sys/kernel/random/uuid) monitor=v2:127.0.0.1:$2
mkdir mon osd run
cat >ceph.conf <<END
[global]
fsid = $fsid
mon host = $monitor
public addr = 127.0.0.1
cluster addr = 127.0.0.1
auth cluster required = none
auth service required = none
auth client required = none
ms mon client mode = crc
osd pool default size = 1
osd pool default pg num = 1
osd crush chooseleaf type = 0
osd objectstore = memstore
memstore device bytes = 8G
paxos propose interval = 0.05
mon data avail crit = 0
mon data = $PWD/mon
osd data = $PWD/osd
run dir = $PWD/run
crash dir = $PWD/run
rgw data = $PWD/run
log file = $PWD/\$name.log
mon cluster log file = $PWD/cluster.log
erasure code dir = $(find "$root" -type d -name erasure-code)
plugin dir = $root/usr/$lib/ceph
osd class dir = $(find "$root" -type d -name rados-classes)
rgw frontends = beast endpoint=127.0.0.1:$1 tcp_nodelay=1
rgw thread pool size = 8
END

monmaptool --create --fsid "$fsid" --addv a "[$monitor]" map
ceph-mon --mkfs -i a --monmap map
ceph-mon -f -i a --public-addr "$monitor" &
timeout 120 /usr/bin/python3 -c "
import json, rados
with rados.Rados(conffile='ceph.conf') as cluster:
    cluster.mon_command(json.dumps({'prefix': 'osd new', 'uuid': '$osd'}), b'')"
timeout 120 ceph-osd -i 0 --mkfs --osd-uuid "$osd"
ceph-osd -f -i 0 &
printf 'aws_access_key_id = testkey\naws_secret_access_key = testsecret\n' >keys; chmod 600 keys
timeout 180 radosgw-admin user create --uid t --display-name t --access-key testkey --secret testsecret
radosgw -f &
timeout 180 bash -c "until : </dev/tcp/127.0.0.1/$1; do sleep .1; done 2>/dev/null"
echo ready >&3
cat
