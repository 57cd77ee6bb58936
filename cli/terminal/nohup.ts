/** Tells a command that runs under nohup(1) from one that is to end with its terminal. */

const SIGHUP_BIT = 1n;

/** Ask before any signal gets a listener: the runtime watches some signals itself from then on. */
export function ignoresHangup(): boolean {
  const mask = /^SigIgn:\s*([0-9a-f]+)$/m.exec(Deno.readTextFileSync("/proc/self/status"))?.[1];
  return (BigInt(`0x${mask ?? "0"}`) & SIGHUP_BIT) !== 0n;
}
