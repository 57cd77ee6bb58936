/**
 * A tree is imported as a directory, a bucket, and tar files of three programs, onto a data device of a
 * tenth of its size. Then the source is removed, and the tree is read back and exported.
 * `SCOUTFS_TREE` names the tree. Without it a small one, which does not quite fit, is imported as a
 * directory only.
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { startS3, whyNoServer } from "../../../helpers/s3_servers.ts";
import { mountTest, type Ran, run, type TestVolume } from "../../../helpers/volume.ts";
import { Place } from "../export/place.ts";

const PROGRAM = new URL("../../../../scoutfs.ts", import.meta.url).pathname;
const TREES = new URL("../../real_tree.py", import.meta.url).pathname;
const REAL = Deno.env.get("SCOUTFS_TREE");
const SAMPLE_MIB = 12;

async function output(running: Promise<Ran>): Promise<string> {
  const { code, out, err } = await running;
  assert.equal(code, 0, err + out.slice(-1000));
  return out;
}

/** A line for each path: its contents, and after a tab its owner, mode, mtime, links and attributes. */
const listing = (dir: string) => output(run("python3", [TREES, "list", dir]));

function assertSameLines(actual: string, wanted: string): void {
  const ours = new Set(actual.split("\n")), theirs = new Set(wanted.split("\n"));
  assert.ok(theirs.size > 10);
  assert.deepEqual(
    [...ours.difference(theirs)].slice(0, 5),
    [...theirs.difference(ours)].slice(0, 5),
  );
}

/** How a source is made of `tree`, and what must come back. */
interface Form {
  readonly script: string;
  /** The part of a listing that it keeps. */
  readonly kept?: (listing: string) => string;
}

const ODD = `mkdir -p tree/odd/shared; cd tree/odd
  echo one | tee program $'raw\\xff' >$'line\\nfeed'; ln program shared/link; : >empty; mkfifo fifo
  ln -s /etc/shadow symlink; mknod device c 240 300; echo head >sparse; truncate -s 3M sparse
  echo middle >>sparse; truncate -s 9M sparse; chown -h 1000:3000000 program shared symlink
  chmod 6750 program; chmod 3770 shared; setfattr -n trusted.note -v 0x00ff program shared
  setfacl -m u:daemon:rx,g:4321:rwx program shared; setfacl -dm g:8:rwx shared`;
const FORMS: Record<string, Form> = {
  "a directory": { script: "cp -a tree source" },
  ...REAL && {
    "a tar file of GNU tar": { script: "tar cSf source -C tree --acls --xattrs ." },
    "a tar file of bsdtar": { script: "bsdtar cf source --format=pax -C tree . 2>&1" },
    // It keeps times as floats, and neither attributes nor holes.
    "a tar file of Python": {
      script: `rm tree/odd/sparse; python3 -c 'import tarfile
with tarfile.open("source", "w") as tar: tar.add("tree", "")'
        rm -r tree; mkdir tree; tar xpf source -C tree --numeric-owner --delay-directory-restore`,
    },
    "a bucket": {
      script: "rm -r tree/odd; find tree -type l -delete; find tree -type d -empty -delete",
      kept: (listing) => listing.replace(/\t.*/g, ""),
    },
  },
};

async function trial(v: TestVolume, name: string, { script, kept = (all) => all }: Form) {
  using place = new Place();
  await using stack = new AsyncDisposableStack();
  const { dir } = place, config = `${v.dir}/archive.toml`;
  const attempt = (...args: string[]) => v.scoutfs("archive", ...args, "-c", config);
  const archive = (...args: string[]) => output(attempt(...args));
  place.sh(
    `if [ "$1" ]; then cp -a "$1" tree; else mkdir tree
      head -c ${SAMPLE_MIB}M /dev/urandom | split -b 200K - tree/; fi
    ${ODD}`,
    REAL ?? "",
  );
  place.sh(script);
  let source = [`${dir}/source`], remove = (): unknown => place.sh("rm -r source");
  if (name === "a bucket") {
    const s3 = stack.use(await startS3("minio"));
    place.sh(
      `IFS=: read RCLONE_S3_ACCESS_KEY_ID RCLONE_S3_SECRET_ACCESS_KEY <"$1"; export \${!RCLONE_S3_*}
      unset AWS_CA_BUNDLE; rclone -q --config /dev/null copy --s3-provider Minio --s3-endpoint "$2" \\
        --s3-no-head --no-check-dest --s3-encoding None --local-encoding None tree :s3:old`,
      s3.credentials,
      s3.endpoint,
    );
    source = [`${s3.endpoint}/old`, "--credentials", s3.credentials];
    remove = () => stack.disposeAsync();
  }
  const wanted = kept(await listing(`${dir}/tree`));
  await Deno.writeTextFile(
    config,
    `mount = "${v.mnt}"\nspool = "${v.dir}/spool"\nsettle = "1s"\ncatalog.every = "1s"
    release = { above = "40%", down_to = "10%" }\ntarget.t.directory = "${v.dir}/target"`,
  );
  await v.mount();
  await archive("init");
  await archive("import", ...source, `${v.mnt}/in`);
  const imports = async () => JSON.parse((await attempt("status", "--json")).out).imports;
  assert.equal((await imports())[0].neededFor, "uncopied");
  assert.match(await archive("import", ...source, `${v.mnt}/in`), /^imported 0 paths/);
  {
    const args = ["run", "-A", "--no-check", PROGRAM, "archive", "run", "-c", config];
    await using agent = new Deno.Command(Deno.execPath(), { args, env: v.env }).spawn();
    const work = async () => {
      // Readers and the agent's copying begin together, and the readers need more than the device.
      assertSameLines(kept(await listing(`${v.mnt}/in`)), wanted);
      while (!(await imports())[0].canGo) await sleep(200);
      await remove();
      await archive("release", "-r", `${v.mnt}/in`);
      assertSameLines(kept(await listing(`${v.mnt}/in`)), wanted);
    };
    await Promise.race([work(), agent.status.then(() => assert.fail("the agent has ended"))]);
  }
  await archive("export", "--to", `${dir}/out`);
  assertSameLines(kept(await listing(`${dir}/out/in`)), wanted);
  await v.umountAndWait();
  await output(v.scoutfs("fsck", "-n", v.meta, v.data));
}

const dataMib = REAL ? Math.floor(parseInt((await run("du", ["-sm", REAL])).out) / 10) : 8;
for (const [name, form] of Object.entries(FORMS)) {
  const unless = name === "a bucket" ? whyNoServer("minio") : null;
  const options = { dataBytes: dataMib << 20, metaBytes: 4 * 2 ** 30, unless };
  mountTest(`${name} is imported, and outlives its source`, options, (v) => trial(v, name, form));
}
