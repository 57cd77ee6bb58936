#!/bin/sh
# scoutfs, as packages install it: finds the program and its runtime beside this file, wherever links to
# it lie, and needs neither a network nor a home directory.
# Without readlink(1), early at boot, the path as it was called has to do.
self=$(readlink -f "$0" 2>/dev/null) || self=$0
here=${self%/*}/..
for deno in "$here/bin/deno" "$here"/node_modules/@deno/linux-*/deno "$here"/../@deno/linux-*/deno; do
  [ -x "$deno" ] && break
done
if ! [ -x "$deno" ]; then
  echo "scoutfs: its runtime is missing below $here; install the package again" >&2
  exit 1
fi
# The runtime would keep its cache in the user's home. That may lie on the volume, where the cache would
# be released, and the command that stages it would wait for it. The runtime works without a cache too.
if [ -z "$DENO_DIR" ]; then
  export DENO_DIR=/proc/no-cache
  if [ -w /var/cache ]; then
    DENO_DIR=/var/cache/scoutfs
  elif [ -O "$XDG_RUNTIME_DIR" ]; then
    DENO_DIR=$XDG_RUNTIME_DIR/scoutfs-cache
  fi
fi
# The runtime fails in a working directory that is gone, or that this user may not search. Leave it
# for one where no file can be created, so that a relative path fails and does not name another file.
if [ -z "$PWD" ] || ! [ -d "$PWD/." ]; then
  # Only "." and ".." exist in every directory.
  for word; do
    case /${word#-*=}/ in
    /./* | /../*)
      echo "scoutfs: $word: the current directory cannot be reached; give an absolute path" >&2
      exit 1
      ;;
    esac
  done
  echo "warning: the current directory cannot be reached, so only absolute paths work" >&2
  cd /proc/sys/kernel/random || exit 1
fi
# It also fails on a home such as /dev/null.
[ -d "${HOME:-/}" ] || HOME=/nonexistent
export DENO_NO_UPDATE_CHECK=1 SCOUTFS_COMMAND="$self"
program=$here/dist/scoutfs.js
[ -e "$program" ] || program=$here/dist/scoutfs.ts
# With more room for young objects, a command starts without collecting garbage, and takes 5 to 8 % less
# time. A mount or an agent would keep that room in each of its threads, and seldom starts.
case "$1 $2" in
"mount "* | "archive run") room= ;;
*) room=--v8-flags=--min-semi-space-size=4 ;;
esac
exec "$deno" run $room --quiet --no-prompt --no-config --no-lock --node-modules-dir=manual -A "$program" "$@"
