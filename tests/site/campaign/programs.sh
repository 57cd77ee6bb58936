#!/bin/bash
# What the campaign's users run: `programs.sh KIND VERB DIRECTORY [INPUT SEED]`.
#
# `work` changes the project in DIRECTORY, with the files in INPUT, and syncs it. `show` prints its state
# as lines that do not depend on where it lies. Equal projects stay equal under the same work.
# The last line is "end", because a service that a shutdown stops counts as successful.
set -euo pipefail
kind=$1 verb=$2 project=$3 input=${4:-} seed=${5:-0} here=${0%/*}
umask 022
export HOME=/nonexistent LC_ALL=C.UTF-8

listing() { python3 -IS "$here/listing.py"; }
# A work calls this where its files have contents that they have neither before nor after it.
note() { [ -z "${VERSIONS:-}" ] || python3 -IS "$here/versions.py" note; }

rsync_work() {
  case $((seed % 3)) in
  0) rsync -rp --delete "$input/" . ;;
  1) rsync -rp --delete --no-whole-file "$input/" . ;;
  2) rsync -rp --delete --inplace "$input/" . ;;
  esac
}

tar_work() { tar -C "$input" -c . | tar -x; }
tar_show() {
  listing
  tar --sort=name -c . | tar -xO | sha256sum
}

git_work() {
  export GIT_{AUTHOR,COMMITTER}_{NAME=user,EMAIL=user@site,DATE="$((1000000000 + seed)) +0000"}
  [ -d .git ] || { git init -qb main; git config core.fsync all; }
  cp -r "$input/." .
  git add -A
  git commit -qm "$seed"
  ((seed % 4)) || git gc -q
}
git_show() {
  listing
  [ -d .git ] || return 0
  git fsck --no-dangling
  git log --format=%H
}

sqlite_work() {
  local modes=(delete wal)
  sqlite3 -bail .db >/dev/null <<END
pragma journal_mode = ${modes[seed % 2]};
begin;
create table if not exists files (id integer primary key, data);
insert into files (data) select data from fsdir('$input') where data not null order by name;
delete from files where id <= (select max(id) - 200 from files);
commit;
END
}
sqlite_show() {
  [ ! -e .db ] || sqlite3 -bail .db 'pragma integrity_check; select id, hex(sha3(data)) from files'
}

sed_work() {
  for name in {a..h}; do [ -e $name.txt ] || seq 30000 >$name.txt; done
  note
  sed -i "$((1 + seed % 97))~97s/.*/$seed/" ./*.txt
}

logrotate_work() {
  local ways=(create copytruncate) rules
  for line in {1..10}; do
    seq -f "$seed $line %g" 500
    sleep 0.1
  done >>app.log
  note
  rules=$(mktemp)
  printf '%s\n' "$PWD/app.log {" 'size 100k' 'rotate 4' "${ways[seed % 2]}" compress delaycompress \
    'compressoptions -n' '}' >"$rules"
  PATH=$PATH:/usr/sbin logrotate -s /dev/null "$rules"
  rm "$rules"
}

# Outside the volume there is no share, and cp(1) stands in for it.
smb() { smbclient -s /dev/null -E -t 300 -U "$(id -un)%secret" //127.0.0.1/vol -D "${PWD#/mnt/vol/}" -c "$1"; }
is_shared() { [[ $PWD == /mnt/vol/* ]]; }
samba_work() {
  for file in "$input"/*/*; do
    if is_shared; then smb "put $file ${file##*/}"; else cp "$file" .; fi
  done
}
samba_show() {
  for file in $(ls); do
    if is_shared; then smb "get $file -"; else cat "$file"; fi | sha256sum
  done
  listing
}

calls_work() { python3 -BES "$here/calls.py" "$seed"; }

work() {
  "${kind}_work"
  finish
}

# For versions.py: `replay` repeats an interrupted work on a copy, and `vet` checks what the crash has left.
replay() {
  export VERSIONS=$input.versions
  note
  work
  note
}
vet() { VERSIONS=$input.versions python3 -IS "$here/versions.py" check; }

# After a crash, git asks its user to remove its lock files.
unlock() { [ ! -d .git ] || find .git \( -name '*.lock' -o -name gc.pid \) -delete; }
redo() { unlock; work; }
# The interrupted work had committed.
settle() { unlock; finish; }

finish() {
  # The twin cannot know the times that the volume's kernel gave.
  find . -name .git -prune -o -type f -newermt 2020-01-01 -exec touch -d "@$((1000000000 + seed)).25" {} +
  [[ $PWD != /mnt/vol/* ]] || sync -f .
}

show() { if declare -F "${kind}_show" >/dev/null; then "${kind}_show"; else listing; fi; }

request() {
  local id said asked=$SECONDS
  id=$(scoutfs archive stage --detach --keep 1m -r .)
  if ! said=$(scoutfs archive wait "$id"); then
    echo "$said" >&2
    # A hung host can hold the volume up for longer than that minute. The user then asks again.
    [[ $said == "request $id: expired"* ]] && ((SECONDS - asked >= 60)) || exit 1
    request
    return
  fi
  show
  scoutfs archive cancel "$id" >&2
}

case $verb in work | replay | vet) mkdir -p "$project" ;; esac
cd "$project"
$verb
echo end
