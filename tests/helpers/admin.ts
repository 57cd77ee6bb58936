/**
 * Tests that are what an administrator types: a bash script with the words of admin.sh, on a fresh
 * volume, with mounts and a host name of its own.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { patience } from "./patience.ts";
import { mountTest, run, type VolumeOptions } from "./volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;
const WORDS = new URL("./admin.sh", import.meta.url).pathname;
const OWN_MOUNTS = ["unshare", "--uts", "--mount", "--propagation", "private"];

/** Outside a volume a command means the only one, so a script must not see this host's others. */
const HIDE_OTHER_VOLUMES =
  'findmnt -lno TARGET -t fuse.scoutfs,fuseblk.scoutfs | grep -vxF "$MNT" | xargs -rd "\\n" umount -lic';

interface AdminOptions extends VolumeOptions {
  seconds?: number;
  /** Checks what the script has left in its directory. `failure` is empty if it has succeeded. */
  inspect?: (dir: string, failure: string) => void;
}

/** A script that takes more than `seconds` hangs. What it writes into `figures` is printed. */
export function adminTest(
  name: string,
  script: string,
  { seconds = 240, inspect, ...options }: AdminOptions = {},
): void {
  const bounded = ["-k", "10", `${patience(seconds)}`, ...OWN_MOUNTS];
  mountTest(name, options, async (v) => {
    await Deno.mkdir(`${v.dir}/bin`);
    const command = `#!/bin/sh\nexec '${Deno.execPath()}' run -A --no-check '${PROGRAM}' "$@"\n`;
    await Deno.writeTextFile(`${v.dir}/bin/scoutfs`, command, { mode: 0o755 });
    const PATH = `${v.dir}/bin:${Deno.env.get("PATH")}`;
    const own = { PATH, DENO: Deno.execPath(), CHECKOUT: dirname(PROGRAM) };
    const env = { ...v.env, ...own, META: v.meta, DATA: v.data, MNT: v.mnt, OPTIONS: v.options };
    // Into a file: a process that hangs would keep a pipe open.
    const whole = `exec >said 2>&1; ${HIDE_OTHER_VOLUMES}; . '${WORDS}'\n${script}`;
    const { code } = await run("timeout", [...bounded, "bash", "-c", whole], { env, cwd: v.dir });
    const log = (await v.log()).split("\n").slice(-8).join("\n");
    const said = await Deno.readTextFile(`${v.dir}/said`);
    // The cause stands last in what the script said, and a shortened message keeps its beginning.
    const cause = said.trimEnd().split("\n").slice(-4).join("\n");
    const failure = `status ${code} after:\n${cause}\n-- all output:\n${said}\n${log}`;
    inspect?.(v.dir, code === 0 ? "" : failure);
    assert.equal(code, 0, failure);
    if (existsSync(`${v.dir}/figures`)) console.log(await Deno.readTextFile(`${v.dir}/figures`));
  });
}
