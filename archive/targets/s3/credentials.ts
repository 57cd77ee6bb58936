/**
 * The keys of an S3 target, from the file or command that the configuration names and nowhere else.
 *
 * Invariant: no message holds the file's text, the command or its output.
 */

import { TargetError } from "../../base/errors.ts";
import { decodeText } from "../../policy/document.ts";
import type { S3Settings } from "../../policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";

export interface Keys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
}

const COMMAND_SECONDS = 30;

/** As AWS's files, shell variables, `credential_process`, rclone, s3cmd and s3fs have them. */
export function parseKeys(whole: string): Keys | null {
  const sections = whole.replace(/^\s*[#;].*$/gm, "").trim().split(/^(?=\[)/m);
  const text = sections.length === 1 ? sections[0] : sections.find((s) => /^\[default\]/.test(s));
  if (text === undefined) return null;
  const field = (name: string) =>
    new RegExp(`\\b(?:aws_)?${name}"?[ \t]*[=:][ \t]*["']?([!#-&(-~]+)`, "i").exec(text)?.[1];
  const named = [field("access_?key(?:_?id)?"), field("secret_?(?:access_?)?key")];
  const [accessKeyId, secretAccessKey] = named.some((key) => key !== undefined)
    ? named
    : /^([\w.@+-]+)[:\s]+([!-~]+)$/.exec(text)?.slice(1) ?? [];
  if (accessKeyId === undefined || secretAccessKey === undefined) return null;
  const sessionToken = field("session_?token") ?? "null";
  return { accessKeyId, secretAccessKey, ...!/^null\b/.test(sessionToken) && { sessionToken } };
}

export async function loadKeys(target: string, settings: S3Settings): Promise<Keys> {
  const { credentials: file, credentials_command: command } = settings;
  const fail = (why: string): never => {
    const origin = file === undefined ? "credentials_command" : `credentials ${file}`;
    throw new TargetError(target, "unavailable", `${origin}: ${why}`);
  };
  const run = async (): Promise<Uint8Array> => {
    // Every user can read a command line; only we can read the environment.
    const args = ["-k", "1", `${COMMAND_SECONDS}`, "sh", "-c", 'eval "$KEYS_COMMAND"'];
    const { code, stdout } = await new Deno.Command("timeout", {
      args,
      env: { KEYS_COMMAND: command! },
    }).output();
    return code === 0 ? stdout : fail(`exit status ${code}`);
  };
  const bytes = file === undefined
    ? await run()
    : await Deno.readFile(file).catch((e) => fail(reasonOfCall(e)));
  return parseKeys(decodeText(bytes)) ??
    fail("expected the lines aws_access_key_id = … and aws_secret_access_key = …");
}
