# Goes on from the script of ../offline-data.md: restores what dump.sh kept on a new volume at $mnt.
# Inode numbers are new, so each copy gets a second name. It expects format version 2, and a tree that
# did not change between the copies and the dump.
fsid=$(scoutfs statfs -s fsid "$mnt") since=0 missing=0
exec 3< "$dump/catalog"
cp -a "$dump/tree/." "$mnt"
while read old version ctime crtime size retention project && IFS= read -rd '' name; do
  set -- -c $ctime -r $crtime -p $project
  [ $retention = 0 ] || set -- "$@" -t 1
  if [ -f "$mnt/$name" ] && [ $size != 0 ]; then
    set -- "$@" --archived -s $size -v $version
    cp -l "$archive/$old.$version" "$archive/$fsid.$(stat -c %i "$mnt/$name").$version" || missing=1
  fi
  scoutfs set-attr-x "$mnt/$name" "$@"
done <&3
[ $missing = 0 ] # a file without a copy is offline too, never empty
