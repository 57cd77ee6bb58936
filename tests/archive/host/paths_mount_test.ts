/** Paths that lead into the volume or a target in unexpected ways, on a real mount. */

import { adminTest } from "../../helpers/admin.ts";

const WORDS = new URL("../../cli/archive.sh", import.meta.url).pathname;

adminTest(
  "a configuration in the volume is never released, and one that is offline stops no agent",
  String.raw`
  . '${WORDS}'
  configure nas; archive init; cp $TOML spare; mv $TOML $MNT/shared.toml; ln -s $MNT/shared.toml $TOML
  cp original $MNT/f; archive copy -r $MNT; archive release -r $MNT
  is $(online_blocks $MNT/f) 0; is_online $MNT/shared.toml
  archive release --force $MNT/shared.toml >said 2>&1 || true
  has "$(<said)" "the agent needs it"; is_online $MNT/shared.toml

  # The watcher of a running agent has the file staged.
  start_agent; scoutfs archive release -c spare $MNT/shared.toml
  eventually '[ $(scoutfs stat -s offline_blocks $MNT/shared.toml) = 0 ]'
  cmp original $MNT/f; stop_agent

  # A new agent says what it waits for, and the advice works.
  scoutfs archive release -c spare $MNT/shared.toml
  scoutfs archive run -c $TOML 2>agent.log & agent=$!
  eventually 'grep -q "waiting for $TOML, which is offline" agent.log'
  scoutfs archive stage -c spare $MNT/shared.toml
  eventually 'grep -q serving agent.log'; stop_agent

  # Credentials that are offline are named, since their target could only report a timeout.
  echo id:secret >$MNT/key; chmod 600 $MNT/key; archive release --wait $MNT/key
  echo "target.cloud = { s3 = 'http://127.0.0.1:1/b', credentials = '$MNT/key' }" >>spare
  has "$(scoutfs archive init --dry-run -c spare 2>&1)" "$MNT/key is offline, and the agent needs it"
  down
`,
);

adminTest(
  "in a bind mount, restore and export mean the files that the user sees there",
  String.raw`
  . '${WORDS}'
  configure nas; archive init; mkdir -p $MNT/home/al/work $MNT/work bound
  echo mine >$MNT/home/al/work/f; echo other >$MNT/work/g; archive run --once
  top=$PWD failed=; mount --bind $MNT/home bound
  (cd bound/al; archive export --to $top/out work; rm -r work; archive restore work) || failed=1
  umount bound; is "$failed" ""
  is "$(cd out; find . -type f)" ./home/al/work/f
  archive stage -r $MNT/home; is $(<$MNT/home/al/work/f) mine

  # A mount within the bind mount hides what the volume has there.
  mkdir plain; mount --bind $MNT/home bound; mount --bind $MNT/work bound/al
  archive export --to nested bound/al || failed=1
  umount bound/al; mount --bind plain bound/al
  refused "is not in the volume" archive export --to none $PWD/bound/al || failed=1
  umount bound/al bound; is "$failed" ""; is "$(cd nested; find . -type f)" ./work/g; down
`,
);

adminTest(
  "init refuses a new target that lies in another through a link or a second mount",
  String.raw`
  . '${WORDS}'
  configure nas; archive init; mkdir second; ln -s nas link
  configure nas link/new; sed -i 's,target.link/new,target.new,' $TOML
  refused "target new: .*link/new lies in target nas" archive init
  sed -i s,/link/,/second/, $TOML; mount --bind nas second; failed=
  refused "target new: .*second/new lies in target nas" archive init || failed=1
  umount second; is "$failed" ""; [ ! -e nas/new ]
  archive init; down
`,
);

adminTest(
  "a recovery stages the agent's credentials, and no command takes open ones or a closed output",
  String.raw`
  . '${new URL("../../cli/archive.sh", import.meta.url).pathname}'
  chmod 755 .; configure nas; archive init; echo id:secret >$MNT/key; echo x >$MNT/other
  archive run --once >/dev/null
  # The target has stored a configuration with a bucket, whose keys are in the volume.
  "$DENO" eval --config $CHECKOUT/deno.json "
    import { openTargets, readConfig } from '$CHECKOUT/archive/host/env.ts';
    import { Monitor } from '$CHECKOUT/archive/base/monitor.ts';
    import { CONFIGURATIONS } from '$CHECKOUT/archive/stored/state/configurations.ts';
    await using env = openTargets(readConfig('$TOML'), new Monitor(() => {}));
    const text = 'target.cloud.credentials = \"$MNT/key\"';
    await CONFIGURATIONS.store(env.targets.get('nas'), 9, { time: 1, text });"
  rm $MNT/key $MNT/other
  has "$(archive restore --all 2>&1)" 'key: staged, since the agent needs it'
  is_online $MNT/key; is $(scoutfs stat -s offline_blocks $MNT/other) 1

  chmod 644 $MNT/key
  cp $TOML open; echo "target.cloud = { s3 = 'http://127.0.0.1:1/b', credentials = '$MNT/key' }" >>open
  refused 'chmod 600' scoutfs archive init -c open
  refused 'chmod 600' archive import --credentials $MNT/key http://127.0.0.1:1/bucket $MNT/in
  closed() { archive export --tar - key >&-; }
  refused 'standard output is closed' closed; archive export --tar - key >/dev/null
  archive export --tar private.tar key; archive import private.tar $MNT/in
  is $(stat -c %a $MNT/in) 700; down
`,
);
