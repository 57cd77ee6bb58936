/** What programs that know nothing of this filesystem rely on: sizes of links, access times, listings. */

import assert from "node:assert/strict";
import { mountTest, type TestVolume } from "../helpers/volume.ts";
import { adminTest } from "../helpers/admin.ts";

const YEAR_2001 = "2001-02-03 04:05:06 UTC";

/** Seconds of the access time, as stat(1) has them. */
const atime = async (v: TestVolume, path: string): Promise<number> =>
  Number(await v.sh(`stat -c %X ${path}`));

mountTest("the size of a symbolic link is the length of its target", {}, async (v) => {
  await v.mount();
  for (const target of ["x", "../other/file", "ä€🗿", "a".repeat(4095)]) {
    await Deno.symlink(target, `${v.mnt}/link`);
    const { size } = await Deno.lstat(`${v.mnt}/link`);
    assert.equal(size, new TextEncoder().encode(target).length);
    assert.equal(await Deno.readLink(`${v.mnt}/link`), target);
    // The same by statx(2) with the creation time, which is another request.
    assert.equal(await v.sh("stat -c '%s %W' link | cut -d' ' -f1"), `${size}\n`);
    await Deno.remove(`${v.mnt}/link`);
  }
});

mountTest("reading moves access times as relatime has it", {}, async (v) => {
  await v.mount();
  const old = Date.parse(YEAR_2001) / 1000;
  await v.sh(`echo text > file; mkdir dir; ln -s target link; touch dir/entry
    cat file; touch -h -d '${YEAR_2001}' file dir link`);
  for (const [path, read] of [["file", "cat file"], ["dir", "ls dir"], ["link", "readlink link"]]) {
    assert.equal(await atime(v, path!), old, "looking does not move it");
    // What the kernel has cached of the file is no excuse.
    await v.sh(read!);
    const moved = await atime(v, path!);
    assert.ok(moved > old, `${read} moves it`);
    const before = await v.sh(`stat -c %x ${path}`);
    await v.sh(`sleep 1.1; ${read}`);
    assert.equal(await v.sh(`stat -c %x ${path}`), before, "once a day, while nothing changes");
  }
  // O_NOATIME, as backup programs open files.
  await v.sh(`touch -d '${YEAR_2001}' file; dd if=file of=/dev/null iflag=noatime`);
  assert.equal(await atime(v, "file"), old);
  // It is kept with the next change of the file.
  await v.sh("cat file; chmod 600 file; sync -f .");
  const kept = await v.sh("stat -c %x file");
  await v.umountAndWait();
  await v.mount("noatime");
  assert.equal(await v.sh("stat -c %x file"), kept);
  await v.sh(`touch -d '${YEAR_2001}' file dir; cat file; ls dir`);
  assert.equal(await atime(v, "file"), old);
  assert.equal(await atime(v, "dir"), old);
});

mountTest("a listing ends although the directory grows with every entry", {}, async (v) => {
  await v.mount();
  const dir = `${v.mnt}/dir`;
  await v.sh("mkdir dir; cd dir; seq 300 | xargs touch");
  // Each entry read makes a new one behind the listing.
  let seen = 0;
  for await (const { name } of Deno.readDir(dir)) {
    assert.ok(++seen <= 300, "the listing goes on with what was made meanwhile");
    await Deno.link(`${dir}/${name}`, `${dir}/again-${name}`);
  }
  assert.equal(seen, 300);
  // rewinddir(3) begins again, with all there is now.
  const rewound = await v.sh(`perl -e 'opendir(D, "dir"); my @a = readdir(D); open(F, ">dir/late");
    my @b = readdir(D); rewinddir(D); my @c = readdir(D); print scalar(@a), " ", scalar(@b), " ",
    scalar(grep { $_ eq "late" } @c)'`);
  assert.equal(rewound, "602 0 1");
  // Renaming, in directories of one answer and of many, to names that sort before and behind.
  for (const [count, prefix] of [[1, "z"], [129, "0"], [700, "long".repeat(60)]] as const) {
    const renamed = await v.sh(`mkdir ${count}; cd ${count}; seq ${count} | xargs touch
      perl -e 'opendir(D, "."); while (defined($_ = readdir(D)) && $n < 2000) {
        -f and rename($_, "${prefix}" . ++$n) } printf("%d", $n)'`);
    assert.equal(renamed, `${count}`);
  }
});

mountTest("a listing shows once each name that is replaced meanwhile", {}, async (v) => {
  await v.mount();
  const dir = `${v.mnt}/dir`, names = Array.from({ length: 3000 }, (_, i) => `${i + 1}`);
  await v.sh("mkdir dir; cd dir; seq 3000 | xargs touch");
  const listed = await v.sh(`perl -le 'opendir(D, "dir"); my $first = readdir(D);
    for (1 .. 30) { my $new = $_ % 2 ? "new" : "dir/new";
      open(F, ">$new"); close(F); rename($new, "dir/" . 100 * $_) or die }
    print for $first, readdir(D)'`);
  assert.deepEqual(listed.trim().split("\n").sort(), [".", "..", ...names].sort());
  assert.equal((await Array.fromAsync(Deno.readDir(dir))).length, names.length);
});

mountTest(
  "a shared directory hands its group on, whoever makes directories in it",
  {},
  async (v) => {
    await v.mount();
    for (const acl of ["", "setfacl -d -m u:4321:rwx", "setfacl -d -m g:7:rx,o::-"]) {
      await v.sh(
        `rm -rf shared; mkdir shared; chgrp 50 shared; chmod 2777 shared; ${
          acl && `${acl} shared`
        }`,
      );
      // Not a member of group 50.
      const as = "setpriv --reuid=1234 --regid=1234 --clear-groups";
      await v.sh(`${as} mkdir shared/one; ${as} mkdir shared/one/two; ${as} touch shared/one/file`);
      const seen = await v.sh("stat -c '%g %A' shared/one shared/one/two | cut -c1-3,10");
      assert.match(seen, /^50 [sS]\n50 [sS]\n$/, acl);
      assert.equal(await v.sh("stat -c %g shared/one/file"), "50\n");
    }
  },
);

adminTest(
  "options of every filesystem reach the kernel, or are taken without effect",
  `for pair in 'noexec,dirsync,iversion,nousers rw,dirsync,noexec,relatime' \\
    'sync,noatime,nosuid,user=bin,noowner rw,sync,nosuid,noatime' \\
    'ro,norelatime,symfollow,seclabel,context="u:r:t:s0:c1,c2" ro,relatime'; do
    up "\${pair% *}"
    has "$(grep " $MNT " /proc/mounts)" " \${pair#* },user_id"; down
  done`,
);
