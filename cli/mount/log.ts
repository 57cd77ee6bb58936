/**
 * The log of mounts in the background: plain lines in one file of the runtime directory, each with
 * its time, the mount's name and, if it is one, `error` or `warning` (interfaces §15). The host's
 * log gets them too, since that file does not outlast a boot.
 */

import { EIO, strerror } from "../../format/errno.ts";
import { bytesOfText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { timed } from "../daemon/log.ts";
import { toSyslog } from "../daemon/syslog.ts";
import { errnoOfFailure } from "../terminal/output.ts";

/** A log that has grown to this is kept once, as `mount.log.1`. */
const ROTATE_BYTES = 4 << 20;

/** A line of the mount `name`; "error: " or "warning: " at its beginning joins the name. */
export const namedLine = (name: string, line: string): string =>
  `scoutfs ${name}${/^(error|warning): /.test(line) ? "" : ":"} ${line}`;

export class MountLog {
  readonly path: string;

  constructor(runtimeDir: string) {
    try {
      Deno.mkdirSync(runtimeDir, { recursive: true });
    } catch (e) {
      const code = errnoOfFailure(e) ?? EIO;
      throw new FsError(code, `runtime directory ${runtimeDir}: ${strerror(code)}`);
    }
    this.path = `${runtimeDir}/mount.log`;
  }

  /** Appends one line. A log that cannot be written must not end a mount. */
  write(line: string): void {
    toSyslog(line);
    const text = `${timed(line)}\n`;
    try {
      Deno.writeFileSync(this.path, bytesOfText(text), { append: true, mode: 0o640 });
      if (Deno.statSync(this.path).size > ROTATE_BYTES) {
        Deno.renameSync(this.path, `${this.path}.1`);
      }
    } catch {
      // Full or gone: there is nobody to tell.
    }
  }
}
