/**
 * Loads the access keys of an S3 target. They come only from the file or the command that the
 * configuration names.
 *
 * Invariants:
 * - No message contains the file's text, the command or the command's output.
 * - Keys that are meant only for assuming a role are refused. Using them directly would sign the
 *   requests as the wrong user.
 */

import { Buffer } from "node:buffer";
import { once } from "node:events";
import { loadSmallFile } from "../../../../fs/sys/small_file.ts";
import { ANY_OBJECT, parseJson } from "../../../base/json.ts";
import { decodeText } from "../../../base/policy/document.ts";
import type { S3Settings } from "../../../base/policy/schema.ts";
import { reasonOfCall } from "../disk_file.ts";
import { launch } from "../launcher.ts";

export interface Keys {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  /** When the keys expire, in milliseconds since 1970. */
  readonly expiresAt?: number;
}

/**
 * The keys could not be loaded. The message gives the reason, and the caller adds the file or
 * setting.
 */
export class KeysError extends Error {}

const DEADLINE_SECONDS = 30;
/** How long to wait for the remaining output after the command has exited. */
const OUTPUT_MS = 1000;

/** Patterns for the name of each field in AWS's files and programs, in rclone and in s3cmd. */
const NAMES = {
  accessKeyId: "access_?key(?:_?id)?",
  secretAccessKey: "secret_?(?:access_?)?key",
  sessionToken: "(?:session_?|security_?|access_)?token",
  expiration: "(?:credential_)?expiration",
};
/** Fields that tell AWS's programs how to obtain keys. We implement none of these methods. */
const RECIPES = [
  "role_arn",
  "source_profile",
  "credential_source",
  "credential_process",
  "web_identity_token_file",
  "mfa_serial",
  "sso_session",
  "sso_start_url",
];
/**
 * Fields that we ignore because the configuration has its own setting for them. Each entry holds a
 * pattern for the field's names, and the name of that setting.
 */
const SETTINGS = {
  region: ["(?:default_)?region", "region"],
  endpoint: ["endpoint(?:_url)?|host_base", "s3"],
  ca_bundle: ["ca_bundle", "ca"],
  sse_customer_key: ["sse_customer_key(?:_base64)?", "encrypt"],
};

/** Returns all non-empty values of the fields whose names match the regular expression `names`. */
type FieldLookup = (names: string) => string[];

function jsonFields(json: object): FieldLookup {
  const entriesOf = (object: object): [string, unknown][] =>
    Object.entries(object).flatMap((entry) =>
      entry[1] instanceof Object ? entriesOf(entry[1]) : [entry]
    );
  return (names) =>
    entriesOf(json).filter(([name]) => new RegExp(`\\b(?:aws_)?(?:${names})$`, "i").test(name))
      .map(([, value]) => `${value ?? ""}`).filter((value) => value !== "");
}

const VALUE = `"([^"\n]*)"|'([^'\n]*)'|(\\S*)`;

const textFields = (text: string): FieldLookup => (names) =>
  [...text.matchAll(new RegExp(`\\b(?:aws_)?(?:${names})"?[ \t]*[=:][ \t]*(?:${VALUE})`, "gi"))]
    .map(([, a, b, c]) => a ?? b ?? c).filter((value) => !/^(null[,}]*)?$/.test(value));

/**
 * Returns the text without comments. If the text has several sections, returns only `[default]`.
 */
function sectionOf(whole: string): string {
  const sections = whole.replace(/^\s*[#;].*$/gm, "").trim().split(/^(?=\[)/m);
  return sections.length === 1 ? sections[0] : sections.find((s) => /^\[default\]/.test(s)) ?? "";
}

function fieldsOf(whole: string): FieldLookup {
  const json = parseJson<object>(whole, ANY_OBJECT);
  return json === null ? textFields(sectionOf(whole)) : jsonFields(json);
}

/**
 * Parses an expiry time, which some programs print as seconds or milliseconds since 1970. Returns
 * NaN if the text is not a time.
 */
function timeOf(text: string): number {
  if (/^\d{10}$/.test(text)) return 1000 * Number(text);
  return /^\d{13}$/.test(text) ? Number(text) : /\d:\d/.test(text) ? Date.parse(text) : NaN;
}

/**
 * Returns whether the fields ask us to assume the role in `role_arn`. The keys among the fields
 * then serve only to obtain the role's keys, and must not sign our requests. Keys with a session
 * token are taken to belong to the role already, unless `source_profile` or `credential_source` is
 * also given.
 */
const asksForRole = (fields: FieldLookup): boolean =>
  fields("role_arn").length > 0 &&
  (fields(NAMES.sessionToken).length === 0 ||
    fields("source_profile|credential_source").length > 0);

function refuse(field: string): never {
  const advice = "give a credentials_command that prints the final keys, such as " +
    "`aws configure export-credentials --profile NAME`";
  throw new KeysError(`${field} is not supported: ${advice}`);
}

/**
 * Parses keys in the formats of AWS's files, shell variables, `credential_process`, rclone, s3cmd
 * and s3fs. Returns null if the text has no pair of keys.
 */
export function parseKeys(whole: string): Keys | null {
  const fields = fieldsOf(whole), recipe = RECIPES.find((name) => fields(name).length > 0);
  if (asksForRole(fields)) refuse("role_arn");
  const [id, secret, sessionToken, expiration] = Object.entries(NAMES).map(([field, names]) => {
    const values = new Set(fields(names));
    if (values.size > 1) throw new KeysError(`it has several values for ${field}`);
    return [...values].at(0);
  });
  const [accessKeyId, secretAccessKey] = (id ?? secret) !== undefined
    ? [id, secret]
    : /^([\w.@+-]+)[:\s]+([!-~]+)$/.exec(sectionOf(whole))?.slice(1) ?? [];
  if (accessKeyId === undefined || secretAccessKey === undefined) {
    return recipe === undefined ? null : refuse(recipe);
  }
  const expiresAt = timeOf(expiration ?? "");
  if (/[^ -~]/.test(accessKeyId + (sessionToken ?? ""))) {
    throw new KeysError("the access key or the token has a character that HTTP cannot send");
  }
  return {
    accessKeyId,
    secretAccessKey,
    ...sessionToken !== undefined && { sessionToken },
    ...!Number.isNaN(expiresAt) && { expiresAt },
  };
}

async function outputOf(command: string): Promise<Uint8Array> {
  // Pass the command in the environment, which is private, whereas every user can read a command
  // line.
  const { stdin, stdout, stderr, status } = launch(
    ["timeout", "-k", "1", `${DEADLINE_SECONDS}`, "sh", "-c", 'eval "$KEYS_COMMAND" 2>/dev/null'],
    { env: { KEYS_COMMAND: command } },
  );
  for (const unused of [stdin, stderr]) unused.destroy();
  const chunks: Uint8Array[] = [];
  const reading = once(stdout.on("data", (chunk) => chunks.push(chunk)), "close");
  const code = await status;
  // Stop reading shortly after the command has exited. A daemon that the command has started, such
  // as gpg-agent, may keep the pipe open forever.
  const timer = setTimeout(() => stdout.destroy(), OUTPUT_MS);
  await reading.finally(() => clearTimeout(timer));
  if (code === 0) return Buffer.concat(chunks);
  throw new KeysError(code === 124 ? `no answer for ${DEADLINE_SECONDS} s` : `exit status ${code}`);
}

async function contentsOf(file: string): Promise<Uint8Array> {
  const late = Promise.withResolvers<never>();
  const silence = new KeysError(`no answer for ${DEADLINE_SECONDS} s`);
  const timer = setTimeout(() => late.reject(silence), DEADLINE_SECONDS * 1000);
  const read = loadSmallFile(file).catch((e) => Promise.reject(new KeysError(reasonOfCall(e))));
  return await Promise.race([read, late.promise]).finally(() => clearTimeout(timer));
}

export const originOfKeys = ({ credentials: file }: S3Settings): string =>
  file === undefined ? "credentials_command" : `credentials ${file}`;

/**
 * Loads the keys. `unused` has a warning for each ignored field that the user may expect to have an
 * effect.
 */
export async function loadKeys(settings: S3Settings): Promise<{ keys: Keys; unused: string[] }> {
  const { credentials: file, credentials_command: command } = settings;
  const text = decodeText(await (file === undefined ? outputOf(command!) : contentsOf(file)));
  const keys = parseKeys(text), fields = fieldsOf(text);
  if (keys === null) {
    throw new KeysError("expected the lines aws_access_key_id = … and aws_secret_access_key = …");
  }
  const agrees = (value: string) =>
    [settings.region, settings.ca, settings.s3.endpoint, new URL(settings.s3.endpoint).host]
      .includes(value.replace(/\/$/, ""));
  const unused = Object.entries(SETTINGS).filter(([, [names]]) => !fields(names).every(agrees))
    .map(([field, [, key]]) => `its ${field} is not used: only ${key} in the configuration counts`);
  for (const field of RECIPES.filter((name) => fields(name).length > 0)) {
    unused.push(`its ${field} is not used: the keys beside it count`);
  }
  if (keys.expiresAt === undefined && fields(NAMES.expiration).length > 0) {
    unused.push("its expiration is not used: expected a time such as 2030-03-01T14:00:00Z");
  }
  return { keys, unused };
}
