# Goes on from the script of ../offline-data.md: keeps the tree without its contents.
# `cp` keeps names, links, owners, modes, times and attributes, and reads no data; the catalog has what
# it does not see. It follows the copied tree, because an index leaves out an inode while a change of
# it is not committed.
dump=$(mktemp -d "$archive/dump.XXXXXX")
cp -a --attributes-only "$mnt/." "$dump/tree"
find "$dump/tree" -type f,d -printf '%i ./%P\0' | sort -znu | while IFS= read -rd '' entry; do
  name=${entry#* } # one name of each inode
  ino=$(stat -c %i "$mnt/$name")
  fields=$(scoutfs get-attr-x -vcrstp "$mnt/$name")
  set -- $fields
  printf '%s\n%s\0' "$fsid.$ino $2 $4 $6 $8 ${10} ${12}" "$name"
done > "$dump/part"
sync -f "$dump"
mv "$dump/part" "$dump/catalog" # only a whole dump has one
sync "$dump"
