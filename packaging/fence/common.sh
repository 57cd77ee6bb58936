# What the fence commands beside this file share (docs/filesystem/fencing.md).

conf=${SCOUTFS_FENCE_DIR:-/etc/scoutfs}
# Seconds since the boot, which a step of the clock does not change.
now() { read -r up _ </proc/uptime && echo "${up%.*}"; }
# The server waits 30 seconds for an answer.
seconds=${SCOUTFS_FENCE_SECONDS:-25}
deadline=$(($(now) + seconds))

fail() {
  echo "${0##*/}: $SCOUTFS_FENCED_REQ_IP ${outcome:-is not fenced}: $*" >&2
  exit 1
}

# Prints the lines of a configuration file, however an editor saved it.
lines() {
  tr -d '\000' <"$conf/$1" | tr '\r' '\n' |
    LC_ALL=C sed -E '1s/^(\xef\xbb\xbf|\xff\xfe|\xfe\xff)//; /^[[:blank:]]*$/d'
}

# Prints what stands beside the host's address in a table; fails unless exactly one line has it.
lookup() {
  lines "$1" | awk -v ip="$SCOUTFS_FENCED_REQ_IP" '
    $1 == ip && NF > 1 { found++; print $2 }
    END { exit found != 1 }' || fail "$conf/$1 must have exactly one line for it"
}

# Repeats a command until it succeeds, or the deadline has passed.
await() {
  until "$@"; do
    [ "$(now)" -lt "$deadline" ] || fail "it is not known to be off yet"
    sleep 1
  done
}

# Call it before the host is switched off. A mount ends its fence command when the host has come back by
# itself, and that must not leave the host between off and on.
begin() { ! $restart || trap '' TERM; }

# Call it when the host is known to be off, with a command that switches it on. The old mount is dead
# whether or not that works, so the cluster gets its answer at once, and this goes on in the background.
finish() {
  $restart || return 0
  deadline=$(($(now) + seconds))
  (await "$@") 2>/dev/null || echo "${0##*/}: $SCOUTFS_FENCED_REQ_IP is fenced, and stays off" >&2 &
}

restart=false
if [ "$1" = --restart ]; then
  restart=true
  shift
fi
[ -n "$SCOUTFS_FENCED_REQ_IP" ] || fail "SCOUTFS_FENCED_REQ_IP is not set"
