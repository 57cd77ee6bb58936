/**
 * Keeps a command alive under nohup(1). Half a second after its start the runtime takes SIGHUP over, and
 * would end the process at it, whatever it has inherited.
 */

const SIGHUP_BIT = 1n;

let isIgnored = false;

/** Empty for a command that runs with few permissions, or without /proc. */
function ownStatus(): string {
  try {
    return Deno.readTextFileSync("/proc/self/status");
  } catch (e) {
    if (e instanceof Deno.errors.NotCapable || e instanceof Deno.errors.NotFound) return "";
    throw e;
  }
}

/** Call it first: later nothing shows that the signal was ignored. */
export function obeyNohup(): void {
  const mask = /^SigIgn:\s*([0-9a-f]+)$/m.exec(ownStatus())?.[1];
  isIgnored = (BigInt(`0x${mask ?? "0"}`) & SIGHUP_BIT) !== 0n;
  if (isIgnored) Deno.addSignalListener("SIGHUP", () => {});
}

export const isUnderNohup = (): boolean => isIgnored;
