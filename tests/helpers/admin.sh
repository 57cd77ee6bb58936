# What the scripts of admin.ts begin with. They run in the volume's directory, with $META, $DATA, $MNT
# and $OPTIONS; any command that fails is a failure of the test.
set -eEu
trap 'echo "failed: $BASH_COMMAND" >&2' ERR

# Ends what a failed script left behind: its jobs, and the processes of its mounts.
trap 'kill -9 $(jobs -p) $(server) 2>/dev/null || true' EXIT
trap 'echo "out of time in: $BASH_COMMAND" >&2; exit 124' TERM

# is ACTUAL EXPECTED
is() { [ "$1" = "$2" ] || { echo "'$1' is not '$2'" >&2; return 1; }; }
# has TEXT PATTERN
has() { [[ $1 =~ $2 ]] || { echo "'$1' does not match '$2'" >&2; return 1; }; }
# fails STATUS PATTERN COMMAND...
fails() {
  local said status=0
  said=$(trap - ERR; "${@:3}" 2>&1) || status=$?
  has "$said" "$2" && is "$status" "$1"
}
# eventually 'CONDITION'
eventually() {
  local end=$((SECONDS + 60 * ${SCOUTFS_SLOWNESS-1}))
  until eval "$1"; do
    [ $SECONDS -lt $end ] || { echo "waited in vain for: $1" >&2; return 1; }
    sleep .05
  done
}

up() { scoutfs mount -o "$OPTIONS,${1-}" "$DATA" "$MNT"; }
server() { cat "$SCOUTFS_RUNTIME_DIR"/mounts/*.json 2>/dev/null | sed 's/.*"pid":\([0-9]*\).*/\1/'; }
logged() { grep -aq "$1" "$SCOUTFS_RUNTIME_DIR/mount.log"; }
# No thread of a process is left but a zombie. A listing of /proc/PID/task cannot tell: it skips
# threads while others exit.
ended() { ! grep -Eqs '^(State:.[^ZX]|Threads:.([2-9]|1.))' /proc/"$1"/status; }
# Other threads work on after kill -STOP, until the one that got the signal has run.
freeze() { kill -STOP "$1"; eventually "grep -q '^State:.T' /proc/$1/status"; }
child_of() { grep -ls "^PPid:.$1$" /proc/[0-9]*/status | cut -d/ -f3; }
# shell_of PID WORD: the child whose script has that word.
shell_of() { for child in $(child_of "$1"); do ! grep -qs "$2" /proc/$child/cmdline || echo $child; done; }
released() { eventually '[ -z "$(server)" ]'; }
down() { umount "${1-$MNT}"; released; }
# Makes a file whose data is offline.
offline() {
  head -c 8192 /dev/zero >"$1"
  scoutfs release -V "$(scoutfs stat -s data_version "$1")" "$1"
}
waiters() { scoutfs data-waiting -I 0 -B 0 -p "$MNT" | wc -l; }

# What is installed from here on is seen by this script alone.
own_system() {
  mkdir -p layers /run/mount
  mount -t tmpfs layers layers
  mount -t tmpfs notes /run/mount
  for dir in "$(realpath /sbin)" /usr/local/lib; do
    local layer=$PWD/layers/${dir##*/}
    mkdir "$layer" "$layer.work"
    mount -t overlay -o "lowerdir=$dir,upperdir=$layer,workdir=$layer.work" layer "$dir"
  done
}
# Helpers that call this checkout, which spares the copy of the program.
install_helpers() {
  own_system
  SCOUTFS_EXECUTABLE=$(command -v scoutfs) scoutfs install-mount-helper >/dev/null
}
