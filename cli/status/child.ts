/**
 * Determines a mount's status in a child process, so that `scoutfs status` can exit even if a
 * device hangs. A process cannot exit, even when it is killed, while one of its threads waits for a
 * device. A child, however, can be left behind.
 *
 * The child prints a dot when it starts and after each read of the metadata device. It also prints
 * `Answer`s as lines of JSON, of which the parent uses the last. It prints an answer before it reads
 * the data device or looks into the mount, since both may hang. The child does not inherit the
 * parent's output, because the parent's caller would then wait for it.
 */

import { EIO } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError, UnreadableError } from "../../fs/io/errors.ts";
import { printLine } from "../terminal/output.ts";
import { exists } from "../../fs/sys/paths.ts";
import { pause } from "../../fs/sys/pause.ts";
import { selfArgs } from "../../fs/sys/self.ts";
import { damageOf, type Found, gather } from "./gather.ts";
import { canLookInside, whyUnserved } from "./unserved.ts";
import {
  awaitsProbes,
  type BlindStatus,
  blindStatus,
  type Facts,
  type Status,
  statusOf,
} from "./verdict.ts";

/** The environment variable that passes the mount to the child, as JSON. */
const MOUNT_VARIABLE = "SCOUTFS_STATUS_OF";
/**
 * After this much silence from the child, a device counts as hung. It is well above the two seconds
 * for which the child may wait for the leader between two reads.
 */
const SILENT_SECS = 5;
/** How long to wait for a new node's probes of the members, which take up to four health rounds. */
const PROBES_SECS = 12;

type Answer = { status: Status | BlindStatus } | { errno: number; message: string };

/** Throws FsError if the device cannot be opened, or does not hold the volume. */
export async function statusByChild(mount: Found): Promise<Status | BlindStatus> {
  const child = new Deno.Command(Deno.execPath(), {
    args: [...selfArgs(), "status"],
    env: { [MOUNT_VARIABLE]: JSON.stringify(mount) },
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const [output, complaint] = [textUnlessSilent(child.stdout), child.stderr.text()];
  const { text, isWhole } = await output;
  const last = text.split("\n").slice(0, -1).findLast((line) => line.startsWith("{"));
  if (!isWhole) child.kill("SIGKILL");
  if (!isWhole && last === undefined) {
    const device = `the metadata device ${printable(mount.meta)}`;
    return blindStatus(mount, `${device} has not answered this host for ${SILENT_SECS} seconds`);
  }
  const { success, code } = isWhole ? await child.status : { success: true, code: 0 };
  if (!success) throw new FsError(EIO, (await complaint).split("\n")[0] || `exit status ${code}`);
  const answer: Answer = JSON.parse(last!);
  if ("status" in answer) return answer.status;
  throw new FsError(answer.errno, answer.message);
}

/**
 * Reads `stream` to its end. If it pauses for too long after its first bytes, returns the text so
 * far.
 */
async function textUnlessSilent(stream: ReadableStream<Uint8Array>) {
  const reader = stream.getReader(), decoder = new TextDecoder();
  const silence = Promise.withResolvers<null>();
  let text = "", timer: ReturnType<typeof setTimeout> | undefined;
  for (;;) {
    const read = await Promise.race([reader.read(), silence.promise]);
    clearTimeout(timer);
    if (read === null || read.done) return { text, isWhole: read !== null };
    text += decoder.decode(read.value, { stream: true });
    timer = setTimeout(() => silence.resolve(null), SILENT_SECS * 1000);
  }
}

export const isChild = (): boolean => Deno.env.has(MOUNT_VARIABLE);

export async function answerParent(): Promise<void> {
  const mount: Found = JSON.parse(Deno.env.get(MOUNT_VARIABLE)!);
  const showProgress = () => printLine(".");
  const tell = (answer: Answer) => printLine(JSON.stringify(answer));
  showProgress();
  let facts: Facts | null = null;
  try {
    facts = await gather(mount, showProgress);
    for (let secs = 0; secs < PROBES_SECS && awaitsProbes(facts); secs++) {
      await pause(1000);
      facts = await gather(mount, showProgress);
    }
    const silence = `the data device has not answered this host for ${SILENT_SECS} seconds`;
    tell({ status: statusOf({ ...facts, whyNoDamage: silence }) });
    facts = { ...facts, damage: damageOf(mount) };
    if (canLookInside(mount, statusOf(facts))) {
      const unknown = (why: string) => `cannot look for an archive in the volume: ${why}`;
      const hung = unknown(`the mount has not answered for ${SILENT_SECS} seconds`);
      tell({ status: statusOf({ ...facts, whyUnserved: hung }) });
      const why = await whyUnserved(mount).catch((e: unknown) => {
        if (e instanceof FsError) return unknown(printable(e.message));
        throw e;
      });
      facts = { ...facts, whyUnserved: why };
    }
    tell({ status: statusOf(facts) });
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    if (facts !== null) tell({ status: statusOf({ ...facts, whyNoDamage: e.message }) });
    else if (e instanceof UnreadableError) {
      const problem = `this host cannot read the metadata device: ${printable(e.message)}`;
      tell({ status: blindStatus(mount, problem) });
    } else if (mount.meta.startsWith("/dev/") && !exists(mount.meta)) {
      const problem = `the metadata device ${printable(mount.meta)} is gone: attach it, and then ` +
        "restart the mount, since a disk that comes back is a new device";
      tell({ status: blindStatus(mount, problem) });
    } else tell({ errno: e.errno, message: e.message });
  }
}
