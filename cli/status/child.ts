/**
 * Finds the status of a mount in a child process. A process cannot exit while one of its threads
 * waits for a silent device, not even when it is killed; a child can be left behind.
 *
 * The child writes a dot when it begins and after each read of the device, then its `Answer` as JSON.
 * It shares no output with its parent's caller, who would otherwise wait for it.
 */

import { EIO } from "../../format/errno.ts";
import { printable } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { printLine } from "../terminal/output.ts";
import { selfArgs } from "../terminal/self.ts";
import { type Found, gather } from "./gather.ts";
import { type BlindStatus, blindStatus, type Status, statusOf } from "./verdict.ts";

/** Holds the mount, as JSON, in the child's environment. */
const MOUNT_VARIABLE = "SCOUTFS_STATUS_OF";
/** Well above the two seconds for which the child asks the leader, between two reads. */
const SILENT_SECS = 5;

type Answer = { status: Status } | { errno: number; message: string };

/** Throws FsError when the device cannot be read. */
export async function statusByChild(mount: Found): Promise<Status | BlindStatus> {
  const child = new Deno.Command(Deno.execPath(), {
    args: [...selfArgs(), "status"],
    env: { [MOUNT_VARIABLE]: JSON.stringify(mount) },
    stdin: "null",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const [output, complaint] = [textUnlessSilent(child.stdout), child.stderr.text()];
  const text = await output;
  if (text === null) {
    child.kill("SIGKILL");
    const device = `the metadata device ${printable(mount.meta)}`;
    return blindStatus(mount, `${device} has not answered this host for ${SILENT_SECS} seconds`);
  }
  const { success, code } = await child.status;
  if (!success) throw new FsError(EIO, (await complaint).split("\n")[0] || `exit status ${code}`);
  const answer: Answer = JSON.parse(text.slice(text.indexOf("{")));
  if ("status" in answer) return answer.status;
  throw new FsError(answer.errno, answer.message);
}

/** All of `stream`; null when it pauses for too long after its first bytes. */
async function textUnlessSilent(stream: ReadableStream<Uint8Array>): Promise<string | null> {
  const reader = stream.getReader(), decoder = new TextDecoder();
  const silence = Promise.withResolvers<null>();
  let text = "", timer: ReturnType<typeof setTimeout> | undefined;
  for (;;) {
    const read = await Promise.race([reader.read(), silence.promise]);
    clearTimeout(timer);
    if (read === null) return null;
    if (read.done) return text;
    text += decoder.decode(read.value, { stream: true });
    timer = setTimeout(() => silence.resolve(null), SILENT_SECS * 1000);
  }
}

export const isChild = (): boolean => Deno.env.has(MOUNT_VARIABLE);

export async function answerParent(): Promise<void> {
  const mount: Found = JSON.parse(Deno.env.get(MOUNT_VARIABLE)!);
  const showProgress = () => printLine(".");
  let answer: Answer;
  showProgress();
  try {
    answer = { status: statusOf(await gather(mount, showProgress)) };
  } catch (e) {
    if (!(e instanceof FsError)) throw e;
    answer = { errno: e.errno, message: e.message };
  }
  printLine(JSON.stringify(answer));
}
