/** `scoutfs archive` as it is typed, on a real mount. */

import assert from "node:assert/strict";
import { Monitor } from "../../archive/base/monitor.ts";
import { progressLine, progressText } from "../../cli/archive/progress.ts";
import { adminTest } from "../helpers/admin.ts";
import { freePort } from "../helpers/ports.ts";
import { offlineSharing } from "../helpers/kernel_limits.ts";

const WORDS = new URL("./archive.sh", import.meta.url).pathname;
const archiveTest = (name: string, script: string) => adminTest(name, `. '${WORDS}'\n${script}`);

/**
 * Requests that an idle agent may cause in a second, and for how long they are counted: for one round
 * of the keeper's chores, which come in a burst.
 */
const IDLE_CALLS = 600, IDLE_SECONDS = Number(Deno.env.get("SCOUTFS_IDLE_SECONDS") ?? 10);

archiveTest(
  "the cycle, with the file that init writes and no agent",
  String.raw`
  has "$(archive init --mount $MNT --directory nas --spool spool)" 'wrote .*is ready'
  mkdir $MNT/d; odd=$MNT/d/$'\xff\n'; cp original $MNT/d/f; echo odd >"$odd"
  has "$(archive run --once)" 'copied 0 files.*10 min .settle'
  has "$(archive status)" 'backlog +2 files'
  refused 'cannot release .*/d/f' archive release $MNT/d/f
  refused 'add -r' archive copy $MNT/d
  has "$(archive copy -r --json $MNT/d)" '"path_hex":"[0-9a-f]*2fff0a"'
  has "$(archive release --dry $MNT/d/f)" "would release $MNT/d/f"; is_online $MNT/d/f
  has "$(archive release -r $MNT)" '^released 2 files'
  has "$(archive status $MNT/d/f)" "offline.*main .verified.*$(sha256sum <original | cut -c-64)"
  archive run --once; rm -r $MNT/d; archive run --once
  at=$(archive versions d/f | tail -1 | cut -d' ' -f1)
  has "$(archive restore -n $MNT/d)" "would restore $MNT/d/f"; test ! -e $MNT/d
  (cd $MNT; archive restore d/f "$odd"; archive restore --at $at --to old d/f)
  has "$(archive stage -r $MNT)" '^staged 3 files'
  cmp original $MNT/d/f; cmp original $MNT/old/d/f; is "$(<"$odd")" odd
  configure main second; mv nas main; archive init; archive rescan; archive run --once
  has "$(archive status $MNT/d/f)" 'second .verified'
  down`,
);

archiveTest(
  "mistakes in the file and on the command line",
  String.raw`
  refused 'archive.toml: No such file.*init --mount' archive run
  refused 'not the root of a ScoutFS mount' archive init --mount bin --directory nas
  refused 'Not a directory' archive init --mount $MNT --directory original/x --spool spool
  test ! -e $TOML; rmdir spool
  configure nas; echo 'pack_sice = 1' >>$TOML
  refused "archive.toml:5: .*'pack_size'" archive init
  refused 'exists: edit it' archive init --mount $MNT --directory nas
  configure nas
  for place in nas spool; do
    ln -s $MNT $place; refused "$place must not be inside" archive init; rm $place
  done
  refused 'has no archive' archive run
  archive init
  refused 'not in the volume' archive copy original
  refused 'none.*No such file' archive stage $MNT/none
  refused 'not in the volume' archive restore $MNT/../x
  refused 'not in the volume' archive restore ''
  fails 1 'not in the archive' archive versions $MNT/none
  fails 64 'not a time' archive restore --all --at soon
  fails 64 'share 3/2: it must be' archive restore --all --share 3/2
  fails 64 'either paths or --all' archive restore
  fails 64 'Did you mean restore' archive restor
  fails 64 'one of: status, copy, release' scoutfs archive
  down`,
);

archiveTest(
  "a target or spool that fails is one line, and nothing is released",
  String.raw`
  mkdir nas spool index; configure nas; sed -i "1i index = '$PWD/index'" $TOML; archive init
  # Only filesystems in memory can change their size at will, and init refuses those.
  mv nas made; mkdir nas; for dir in nas spool index; do mount -t tmpfs $dir $dir; done; cp -a made/. nas
  archive run --once; cp original $MNT/f
  blocked() { refused "$1" archive run --once; fails 1 'cannot release' archive release $MNT/f; }
  mount -o remount,size=1M nas; blocked 'target nas: .*No space left'
  fails 1 'copied 0 files .0.00 B.' archive run --once
  mkdir $MNT/needs-a-point
  mount -o remount,size=50M,ro nas; blocked 'target nas: .*Read-only'
  mount -o remount,rw nas; mount -t tmpfs empty nas; blocked 'target nas: .*is it mounted'
  refused 'is it mounted' archive status
  is "$(ls -A nas)" ''; umount nas
  mount -o remount,size=4k spool; blocked 'spool'
  is_online $MNT/f
  mount -o remount,size=50M spool; archive run --once; archive release $MNT/f
  rm -r index/*; mount -o remount,size=16k index
  has "$(archive versions $MNT/f 2>&1)" 'warning: the index in .*the whole catalog is read instead.* file$'
  rm $MNT/f; has "$(archive run --once 2>&1)" 'warning: the catalog is not indexed'
  archive restore $MNT/f
  down`,
);

archiveTest(
  "damage is noticed and repaired; another volume only reads until it adopts",
  String.raw`
  configure a b; archive init; cp original $MNT/f; archive run --once; archive release $MNT/f
  spoil $(find a -name '*.tar') 100000
  has "$(archive stage $MNT/f 2>&1)" 'staged 1 file'; cmp original $MNT/f
  fails 1 'on a: bad' archive verify -n
  has "$(archive verify 2>&1)" 'on a: repaired'
  find b/packs b/catalog -type f -size +0 ! -path '*/points/*' -exec truncate -s -9 {} +
  has "$(archive verify 2>&1)" 'on b: repaired.*catalog on b: repaired'
  down; scoutfs mkfs -f -A -Q 0,127.0.0.1,${freePort()} $META $DATA; up
  configure b
  refused 'another volume' archive init
  has "$(archive restore --all --share 2/2 --first $MNT/f 2>&1)" 'not ended yet: 1'
  has "$(archive restore --all --share 1/2 2>&1)" 'archive adopt'
  archive adopt -n; refused 'another volume' archive run --once
  archive adopt; archive run --once; archive stage $MNT/f; cmp original $MNT/f
  down`,
);

archiveTest(
  "the agent alerts, goes on, outlives its mount and ends on a signal",
  String.raw`
  port=${freePort()}
  scrape() { { printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3; cat <&3; } 3<>/dev/tcp/127.0.0.1/$port; }
  configure nas; echo "metrics = '127.0.0.1:$port'" >>$TOML; archive init
  cp original $MNT/f; archive release --wait $MNT/f
  mv nas away; start_agent; cmp original $MNT/f & reader=$!
  eventually 'scrape | grep -q "^scoutfs_archive_alert.*target nas"'
  eventually 'scrape | grep -q "^scoutfs_archive_oldest_waiter.* [1-9]"'
  eventually 'scrape | grep -q "^scoutfs_archive_keeper.* 1$"'
  for name in $(grep -oh 'scoutfs_archive_\w*' ${import.meta.dirname}/../../packaging/*.{yml,json}); do
    has "$(scrape)" $'\n'$name'[{]'
  done
  mv away nas; wait $reader
  archive release $MNT/f; umount -l $MNT; released; up; cmp original $MNT/f
  archive release $MNT/f; kill -9 $(server); eventually 'umount $MNT'; up; cmp original $MNT/f
  is $(grep -c 'to be mounted again' agent.log) 2
  stop_agent; rm agent.log
  archive release $MNT/f; start_agent --stage-only; cmp original $MNT/f; stop_agent INT
  down`,
);

archiveTest(
  "users see and stage only what they may read, and as the rules allow",
  String.raw`
  install_for_users
  configure nas; chmod 600 $TOML
  printf '%s\n' '[[rule]]' 'path = "vault"' 'stage = "explicit"' 'keep_online = "8K"' \
    '[[rule]]' 'path = "limited"' 'stage_per_day = "5M"' '[[rule]]' >>$TOML
  archive init
  install -Dm644 original $MNT/d/open; install -m600 original $MNT/d/secret
  cat original{,,} >long; for name in vault limited written mapped; do install -m644 long $MNT/$name; done
  archive release -r --wait $MNT; start_agent --stage-only
  has "$(user status $MNT/d/open)" "offline.*$(sha256sum <original | cut -c-64)"
  fails 1 '^error: [^ ]* to open [^ ]*secret.: Permission denied .13.$' user status $MNT/d/secret
  cmp -n 8192 long $MNT/vault; refused 'No data available' cat $MNT/vault
  user stage $MNT/vault; cmp long $MNT/vault
  as_user cmp -n 1 long $MNT/limited; is $(online_blocks $MNT/limited) 1024
  refused 'quota exceeded' as_user cat $MNT/limited
  # A mount that does not tell who waits has charged the owner.
  if printenv SCOUTFS_REFERENCE_IOCTLS; then archive stage $MNT/limited; fi
  cmp long $MNT/limited
  python3 -c "import mmap; mmap.mmap(0, 0, mmap.${offlineSharing()}, mmap.PROT_READ)[5000000]" <$MNT/mapped
  sleep .5; is $(online_blocks $MNT/mapped) 1024
  echo more >>$MNT/written; cmp -n 9000000 long $MNT/written
  refused 'secret.*Permission denied' user stage -r $MNT
  is_online $MNT/d/open; fails 1 'is not' is_online $MNT/d/secret
  refused 'only root' user versions $MNT/d/secret
  stop_agent; down`,
);

archiveTest(
  "with the reference's ioctls alone the agent works, and makes few calls when it is idle",
  String.raw`
  down; SCOUTFS_REFERENCE_IOCTLS=1 up local_locks
  '${Deno.execPath()}' eval "import assert from 'node:assert';
    import { openMountedVolume } from '${import.meta.resolve("../../fs/live/mounted_volume.ts")}';
    await using volume = await openMountedVolume('$MNT');
    assert(volume.referenceCalls);
    await assert.rejects(volume.mount.walk('committed_data_seq').next(), { errno: 22 });
    await assert.rejects(volume.mount.waiters(0, 0, { details: true }).next(), { errno: 22 })"
  configure nas; sed -i /settle/d $TOML; archive init; start_agent
  cat original{,,} >long; cp long $MNT/large; echo small >$MNT/small; archive release --wait $MNT/large $MNT/small
  cmp -n 1 long $MNT/large; is $(online_blocks $MNT/large) 1024
  echo more >>$MNT/large; cmp -n 9000000 long $MNT/large; is "$(<$MNT/small)" small
  # A slow machine makes fewer calls in the time that really passes, so it cannot fail this.
  sample() { sed -n 's/^requests //p' $MNT/.scoutfs/state/all; }
  began=$(date +%s%3N); first=$(sample); sleep ${IDLE_SECONDS}; last=$(sample); ended=$(date +%s%3N)
  rate=$(((last - first) * 1000 / (ended - began)))
  ((rate > 0 && rate <= ${IDLE_CALLS})) || { echo "$rate requests a second"; false; }
  stop_agent; down`,
);

Deno.test("progress has rate and time left", () => {
  const text = progressText(
    "copied",
    { files: 1, bytes: 2 ** 30 },
    { files: 9, bytes: 2 ** 32 },
    64_000,
  );
  assert.equal(text, "copied 1 file (1.00 GiB), 25%, 16.00 MiB/s, 3 min left");
});

Deno.test("progress shows the latest phase for as long as it lasts", () => {
  const monitor = new Monitor(assert.fail), line = () => progressLine(monitor, "restored", 1000);
  {
    using planning = monitor.begin("planning", "path");
    planning.count++;
    {
      using _listing = monitor.begin("listing", "pack");
      assert.equal(line(), "listing: 0 packs");
    }
    assert.equal(line(), "planning: 1 path");
  }
  assert.match(line()!, /^restored 0 files/);
  assert.equal(progressLine(monitor, undefined, 1000), null);
});

archiveTest(
  "an agent whose hashing thread fails says so and ends, and the next one makes the copy",
  String.raw`
  configure main; archive init; cp original $MNT/f
  install_for_users; rm program/dist/archive/stored/targets/hashing/hash_worker.ts
  status=0; timeout 120 program/packaging/launcher.sh archive run -c $TOML 2>agent.log || status=$?
  has "$(<agent.log)" 'internal error: .*a hashing thread has failed'; is $status 1
  has "$(archive run --once)" '^copied 1 file'
  down`,
);

Deno.test("an error that nobody catches is printed, also while threads hash", async () => {
  for (const failure of ['throw new Error("stray")', 'Promise.reject(new Error("stray"))']) {
    const script = `
      import { inThreads } from "${
        import.meta.resolve("../../archive/stored/targets/hashing/hashers.ts")
      }";
      import { exitOnUncaughtErrors } from "${
        import.meta.resolve("../../cli/archive/uncaught.ts")
      }";
      exitOnUncaughtErrors();
      await Array.from({ length: 16 }, () => inThreads.sha256Of(new Uint8Array(8 << 20)))[0];
      setTimeout(() => { ${failure} });`;
    const run = await new Deno.Command(Deno.execPath(), { args: ["eval", script] }).output();
    assert.match(new TextDecoder().decode(run.stderr), /^internal error: Error: stray/);
    assert.equal(run.code, 1);
  }
});
