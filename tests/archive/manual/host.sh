# Makes the script's mount namespace the host of the manual's examples, so that they run as they stand:
# it is node1, has the users alice and bob, an empty /etc/scoutfs and /srv, and the volume at /mnt/vol.
top=$PWD; umask 022; chmod 755 .; mkdir printed etc.layer
HOSTNAME=node1; hostname $HOSTNAME
mount -t tmpfs layer etc.layer; mkdir etc.layer/{upper,work}
mount -t overlay -o "lowerdir=/etc,upperdir=$top/etc.layer/upper,workdir=$top/etc.layer/work" layer /etc
printf '%s\n' alice:x:1234:1234::/:/bin/sh bob:x:1235:1234::/:/bin/sh | cat - /etc/passwd >passwd
echo lab:x:1234: | cat - /etc/group >group; cp passwd group /etc
echo 127.0.0.1 localhost node1 archive.example.org >/etc/hosts
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
for dir in /etc/scoutfs /srv /mnt /media /var/spool; do
  mkdir -p $dir own$dir
  for needed in "$CHECKOUT" "${DENO%/*}" "${DENO_DIR:-$HOME}" "$top"; do
    [[ $needed != $dir/* ]] || { mkdir -p "own$needed"; mount --bind "$needed" "own$needed"; }
  done
  mount --rbind own$dir $dir
done
MNT=/mnt/vol; mkdir $MNT
cp --sparse=always $META blank-meta; cp --sparse=always $DATA blank-data
. "$CHECKOUT/tests/cli/archive.sh"
TOML=/etc/scoutfs/archive.toml
trap '[ $? = 0 ] || tail "${printed-said}" agent.log || true; kill -9 $(jobs -p) $(server) 2>/dev/null || true' EXIT

# targets NAME...: an archive on these directories of /srv. That of "main" is /srv/archive.
targets() {
  printf 'mount = "/mnt/vol"\nsettle = 0\n\n[target]\n'
  for name; do echo "$name = { directory = \"/srv/${name/main/archive}\" }"; done
} >$TOML
# setting LINE...: above the configuration's first table.
setting() { printf '%s\n' "$@" | cat - $TOML >$TOML.new; mv $TOML.new $TOML; }
# fill PATH SIZE: a file whose contents are the same in each run.
fill() { mkdir -p "$(dirname "$1")"; yes "$1" | head -c "$2" >"$1"; }
project() {
  mkdir $MNT/project; seq 100000 | tee $top/report >$MNT/project/report
  seq 300000 >$MNT/project/results.csv
}
# The pack of a target that has the project's report.
pack_of_report() { grep -lx 99999 /srv/$1/packs/*/*.tar; }
lose_volume() {
  down; cp --sparse=always $top/blank-meta $META; cp --sparse=always $top/blank-data $DATA
  rm -rf /var/spool/scoutfs; up
}

# There is no systemd here. production.ts runs the real units.
systemctl() {
  case $* in
  'enable --now scoutfs-archive') start_agent ;;
  'enable --now scoutfs-serve')
    scoutfs archive serve $(cut -d= -f2- /etc/scoutfs/archive.env) 2>$top/serve.log &
    serve=$!; eventually "grep -qs serving $top/serve.log" ;;
  *) return 1 ;;
  esac
}

# The shell of alice, which keeps its variables between commands. It needs install_for_users.
alice() {
  install -d -o alice $top/home; mkdir -p $top/path; ln -sf $top/program/packaging/launcher.sh $top/path/scoutfs
  as_user env HOME=$top/home DENO_DIR=$top/home PATH=$top/path:/usr/bin:/bin bash -c \
    'set -a; [ ! -e ~/.variables ] || . ~/.variables; trap "unset PWD; export -p >~/.variables" EXIT; eval "$0"' "$1"
}
