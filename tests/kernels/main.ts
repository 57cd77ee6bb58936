/**
 * `deno task kernels [--core] [VERSION…] [WORD…]` runs the tests of real mounts on Debian's kernels.
 * Versions choose kernels, and other words choose the files that have one of them in their path.
 * `deno task kernels sh VERSION SCRIPT` runs a script of bash on one kernel.
 * With `--emulate`, both forms use QEMU throughout (`machines.ts`).
 */

import { writeFileSync } from "node:fs";
import { startRadosgw } from "../helpers/radosgw.ts";
import { interruption } from "../runner/progress.ts";
import { ensurePackages, FIRST_PACKAGES, TEST_PACKAGES } from "../setup.ts";
import { isKernelVersion, KERNEL_VERSIONS } from "./debian.ts";
import { isCore, kernelTestFiles, machineFor, needsRadosgw } from "./files.ts";
import { runInGuest } from "./job.ts";
import { EMULATED, USER_MODE } from "./machines.ts";
import { runSuite } from "./suite.ts";

const emulates = Deno.args.includes("--emulate");

function refuse(why: string): never {
  console.error(why);
  Deno.exit(2);
}

async function runScript(args: readonly string[]): Promise<number> {
  const [version, script] = args;
  if (args.length !== 2 || !isKernelVersion(version)) {
    refuse(`usage: deno task kernels sh ${KERNEL_VERSIONS.join("|")} SCRIPT`);
  }
  const machine = emulates ? EMULATED : USER_MODE;
  ensurePackages([...machine.packages, ...FIRST_PACKAGES]);
  const result = await runInGuest({
    version,
    machine,
    script,
    cwd: Deno.cwd(),
    stop: interruption(),
    onOutput: (bytes) => writeFileSync(1, bytes),
  });
  if (result.status === null) console.error(`the script did not end\n${result.console}`);
  return result.status ?? 1;
}

async function runTests(args: readonly string[]): Promise<number> {
  const versions = args.filter(isKernelVersion), wantsCore = args.includes("--core");
  const words = args.filter((arg) => !isKernelVersion(arg) && arg !== "--core");
  const candidates = kernelTestFiles().filter((file) => !wantsCore || isCore(file));
  const unknown = words.find((word) => !candidates.some((file) => file.includes(word)));
  if (unknown !== undefined) {
    refuse(`${unknown} is not ${KERNEL_VERSIONS.join(", ")} or part of the path of a test file`);
  }
  const files = candidates.filter((f) => words.length === 0 || words.some((w) => f.includes(w)));
  const choose = emulates ? () => EMULATED : machineFor;
  const kernels = versions.length > 0 ? versions : KERNEL_VERSIONS;
  ensurePackages([
    ...files.flatMap((file) => kernels.flatMap((version) => choose(file, version).packages)),
    ...wantsCore ? FIRST_PACKAGES : TEST_PACKAGES,
  ]);
  // A guest cannot download, so let the host fetch the S3 server by starting it once.
  if (files.some(needsRadosgw)) await (await startRadosgw())[Symbol.asyncDispose]();
  return await runSuite(kernels, files, choose, interruption()) ? 0 : 1;
}

const args = Deno.args.filter((arg) => arg !== "--emulate");
Deno.exit(await (args[0] === "sh" ? runScript(args.slice(1)) : runTests(args)));
