/** What tests need of the machine is decided before they are declared: a skipped test never passes. */

/** `Deno.test`, counted as skipped where there is a reason `why` it cannot run. */
export function testUnless(
  why: string | null,
  name: string,
  fn: (t: Deno.TestContext) => void | Promise<void>,
): void {
  Deno.test({
    name: why === null ? name : `${name} (skipped: ${why})`,
    ignore: why !== null,
    async fn(t) {
      try {
        await fn(t);
      } catch (e) {
        // The runtime tells errors after a file's last test, which may hang on what this one left.
        console.error(e);
        throw e;
      }
    },
  });
}

const succeeds = (script: string): boolean =>
  new Deno.Command("sh", { args: ["-c", script] }).outputSync().success;

export const whyNoLoops = (): string | null =>
  succeeds('test -w "$(losetup --find)"') ? null : "needs loop devices";

export const whyNoFlushCounts = (): string | null =>
  whyNoLoops() ??
    (succeeds("awk 'NF < 20 { exit 1 }' /proc/diskstats")
      ? null
      : "needs Linux 5.5, which counts flushes");

export const whyNoTmpfs = (): string | null =>
  succeeds("unshare -m mount -t tmpfs trial /tmp") ? null : "needs the right to mount";

export const whyNoExt4 = (): string | null =>
  succeeds("grep -qw ext4 /proc/filesystems || modinfo ext4") ? whyNoLoops() : "needs ext4";

/** The trial mount fails for lack of options, but makes the kernel load its module. */
export const whyNoAutofs = (): string | null =>
  succeeds("unshare -m mount -t autofs trial /tmp; grep -qw autofs /proc/filesystems")
    ? null
    : "needs autofs";
