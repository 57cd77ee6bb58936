/**
 * The schema of the configuration file: its keys, their types and their defaults
 * (docs/archive/configuration.md).
 */

import { resolve } from "node:path";
import * as v from "valibot";
import { isPublicKey } from "./age_keys.ts";
import { suggestion } from "./document.ts";
import { DAY_MS, parseBytes, parseDuration, parseShare } from "./units.ts";

/**
 * Returns a schema that converts a text or number with `read`. If `expected` is a string, the error
 * message omits the value, which may be a secret.
 */
const unquoted = <T>(expected: string | ((text: string) => string), read: Reader<T>) =>
  v.pipe(
    v.unknown(),
    v.rawTransform(({ dataset: { value }, addIssue, NEVER }) => {
      const text = typeof value === "object" ? null : String(value);
      const result = text === null || /[\0\ufffd]/.test(text) ? null : read(text);
      if (result !== null) return result;
      addIssue({ message: typeof expected === "string" ? expected : expected(text ?? "…") });
      return NEVER;
    }),
  );
type Reader<T> = (text: string) => T | null;

const scalar = <T>(what: string, read: Reader<T>) =>
  unquoted((text) => `'${text}' is not ${what}`, read);

const word = <const T extends string>(...words: T[]) =>
  unquoted(
    (text) => `unknown value '${text}'; ${suggestion(text, words)}`,
    (text) => words.find((w) => w.toLowerCase() === text.toLowerCase()) ?? null,
  );

const within = (min: number, max: number, read: Reader<number>): Reader<number> => (text) => {
  const value = read(text);
  return value !== null && value >= min && value <= max ? value : null;
};

const parseRate: Reader<number> = (text) => parseBytes(text.replace(/\/s$/, ""));

/** Returns a schema for a list, which also accepts a single value as a list of one. */
const list = <T extends v.GenericSchema>(item: T) =>
  v.pipe(v.unknown(), v.transform((value) => [value].flat()), v.array(item));
const some = <T extends v.GenericSchema>(item: T) =>
  v.pipe(list(item), v.nonEmpty("the list is empty"));

const TOP_KEYS = [
  "mount",
  "spool",
  "index",
  "settle",
  "copy_within",
  "pack_size",
  "metrics",
  "release",
  "requests",
  "catalog",
  "reclaim",
  "verify",
  "audit",
  "keeper",
  "takeover",
  "copy_rate",
  "unasked_download",
  "write_wait",
  "sam_flags",
  "root_only",
  "user_questions",
];
export const misplaced = (key: string): string | null =>
  TOP_KEYS.includes(key) ? "move it above the first [table]" : null;

const anyTable = v.custom<Record<string, unknown>>(
  (value) => typeof value === "object" && !Array.isArray(value) && !(value instanceof Date),
  "expected a table, as in { key = value }",
);

const table = <T extends v.ObjectEntries>(entries: T, keys = Object.keys(entries)) =>
  v.pipe(
    anyTable as v.GenericSchema<unknown>,
    v.strictObject(
      entries,
      ({ expected, input }) =>
        expected === "never"
          ? `unknown key; ${misplaced(`${input}`) ?? suggestion(`${input}`, keys)}`
          : "this key is required",
    ),
  );

const text = scalar("a text in UTF-8", (text) => text || null);
const path = unquoted("expected an absolute path", (t) => t.startsWith("/") ? resolve(t) : null);
const duration = scalar('a duration such as "30s", "10m" or "90d"', parseDuration);
const interval = scalar('a duration above 0, such as "15m"', within(1, Infinity, parseDuration));
const share = scalar('a share such as "85%"', parseShare);
const flag = v.boolean("expected true or false, without quotes");

/**
 * A point in time. It must include its UTC offset, so that all nodes interpret it alike, whatever
 * their time zones. TOML's own unquoted dates are accepted too.
 */
const instant = v.pipe(
  v.unknown(),
  v.transform((value) => value instanceof Date ? value.toISOString() : value),
  scalar(
    'a time with its offset, such as "2026-03-01T14:00:00Z"',
    (text) =>
      /^\d{4}-\d\d-\d\d[T ][\d:.]+ ?(Z|[+-]\d\d:\d\d)$/.test(text) && Date.parse(text) || null,
  ),
);

const address = scalar('an address such as "127.0.0.1:9470"', (text) => {
  const port = Number(/^(?:\[[^\]]+\]|[^:]+):(\d+)$/.exec(text)?.[1]);
  return port > 0 && port < 65536 ? text : null;
});

const sizeBound = scalar('a comparison such as ">= 1 GiB"', (text) => {
  const [, sign, orEqual, rest = ""] = /^\s*([<>])(=?)(.*)$/.exec(text) ?? [];
  const bound = parseBytes(rest);
  if (bound === null) return null;
  const holds = (size: number) =>
    size === bound ? orEqual === "=" : (size < bound) === (sign === "<");
  return { text: `${sign}${orEqual}${bound}`, holds };
});

export const EXPECTED_BUCKET = 'expected "https://HOST/BUCKET[/PREFIX]", without keys';

const bucket = unquoted(EXPECTED_BUCKET, (text) => {
  const url = URL.parse(text);
  if (url === null || !/^https?:$/.test(url.protocol)) return null;
  if (url.href !== url.origin + url.pathname || url.pathname.includes("%")) return null;
  return { endpoint: url.origin, folders: url.pathname.split("/").filter((part) => part !== "") };
});

const MOST_RECIPIENTS = 20;

/** The error message omits the value, since the user may have given the secret key by mistake. */
const publicKey = unquoted(
  'expected a public key "age1…", as `age-keygen -y KEY-FILE` prints it',
  (text) => isPublicKey(text) ? text : null,
);

/** The settings for encryption and compression, which every kind of target accepts. */
const ENCODING = {
  encrypt: v.optional(unquoted(
    "expected the absolute path of a file from `age-keygen`",
    (text) => text.startsWith("/") ? resolve(text) : null,
  )),
  recipients: v.optional(
    v.pipe(list(publicKey), v.maxLength(MOST_RECIPIENTS, `at most ${MOST_RECIPIENTS} are allowed`)),
  ),
  writers: v.optional(list(publicKey)),
  compress: v.optional(word("zstd")),
};

export const DIRECTORY = table(
  { directory: path, ...ENCODING },
  ["directory", "s3", "drives", ...Object.keys(ENCODING)],
);

const barcodes = scalar(
  'a pattern such as "A0*"',
  (text) =>
    /^[\w*?-]+$/.test(text)
      ? new RegExp(`^${text.replaceAll("?", ".").replaceAll("*", ".*")}$`)
      : null,
);

export const tapeSchema = (name: string) =>
  table({
    drives: some(path),
    changer: v.optional(path),
    barcodes: v.optional(some(barcodes), "*"),
    records: v.optional(path, `/var/lib/scoutfs/tape/${name}.db`),
    write_drives: v.optional(
      scalar("a number of drives", (text) => /^[1-9]\d{0,3}$/.test(text) ? Number(text) : null),
    ),
    library_manages_keys: v.optional(flag),
    save_every: v.optional(interval, "1d"),
    ...ENCODING,
  });

export const S3 = table({
  s3: bucket,
  credentials: v.optional(path),
  credentials_command: v.optional(unquoted("expected a command in one text", (t) => t || null)),
  virtual_hosted: v.optional(flag),
  conditional_writes: v.optional(flag, true),
  region: v.optional(text),
  ca: v.optional(path),
  class: v.optional(text),
  cold: v.optional(flag),
  encryption: v.optional(word("AES256", "aws:kms")),
  kms_key: v.optional(text),
  checksum: v.optional(word("sha256", "md5"), "sha256"),
  thaw_tier: v.optional(word("Standard", "Bulk", "Expedited"), "Standard"),
  thaw_for: v.optional(interval, "3d"),
  thaw_per_day: v.optional(scalar('a size such as "1 TiB"', parseBytes)),
  paid_for: v.optional(duration),
  lock_for: v.optional(
    scalar(
      'a duration from "10s" to 100 years, such as "90d"',
      within(10_000, 36_500 * DAY_MS, parseDuration),
    ),
  ),
  lock_mode: v.optional(word("compliance", "governance")),
  ignore_writes: v.optional(table({ from: instant, until: instant })),
  ...ENCODING,
});

const RULE = table({
  path: v.optional(some(text)),
  size: v.optional(some(sizeBound)),
  user: v.optional(some(text)),
  project: v.optional(some(scalar("a number", (text) => /^\d+$/.test(text) ? BigInt(text) : null))),
  copies: v.optional(list(text)),
  release: v.optional(flag, true),
  stage: v.optional(word("chunks", "whole", "explicit")),
  keep_online: v.optional(scalar('a size such as "64 KiB"', parseBytes)),
  stage_per_day: v.optional(scalar('a size such as "500 GiB"', parseBytes)),
});

export const DEFAULT_SPOOL = "/var/spool/scoutfs";

export const CATALOG = v.optional(
  table({
    targets: v.optional(some(text)),
    every: v.optional(interval, "15m"),
    keep: v.optional(interval, "90d"),
  }),
  {},
);

export const FILE = table({
  mount: path,
  spool: v.optional(path, DEFAULT_SPOOL),
  index: v.optional(path),
  settle: v.optional(duration, "10m"),
  copy_within: v.optional(
    scalar(
      'a duration of at least "1s", or "never"',
      (text) => text === "never" ? Infinity : within(1000, Infinity, parseDuration)(text),
    ),
  ),
  pack_size: v.optional(
    scalar("a size from 1 MiB to 4 GiB", within(2 ** 20, 2 ** 32, parseBytes)),
    "4 GiB",
  ),
  metrics: v.optional(address),
  keeper: v.optional(some(scalar("a host name", (text) => /^[\w.-]+$/.test(text) ? text : null))),
  takeover: v.optional(
    scalar('a duration of at least "5s"', within(5000, Infinity, parseDuration)),
    "1m",
  ),
  copy_rate: v.optional(scalar(
    'a rate of at least 64 KiB/s, such as "100 MiB/s"',
    within(2 ** 16, Infinity, parseRate),
  )),
  unasked_download: v.optional(scalar('a size such as "1 TiB"', parseBytes), "100 GiB"),
  write_wait: v.optional(duration, "30m"),
  sam_flags: v.optional(flag, false),
  root_only: v.optional(flag),
  user_questions: v.optional(flag, true),
  release: v.optional(table({ above: v.optional(share, "85%"), down_to: v.optional(share) }), {}),
  requests: v.optional(
    table({
      keep: v.optional(duration, "1d"),
      max_keep: v.optional(duration, "30d"),
      per_user: v.optional(share, "50%"),
      total: v.optional(share, "70%"),
    }),
    {},
  ),
  catalog: CATALOG,
  reclaim: v.optional(
    table({
      every: v.optional(v.pipe(
        v.unknown(),
        v.transform((value) => `${value}`.toLowerCase() === "never" ? undefined : value),
        v.optional(interval),
      )),
      grace: v.optional(interval, "7d"),
      waste: v.optional(share, "5%"),
    }),
    {},
  ),
  verify: v.optional(
    table({
      every: v.optional(interval, "90d"),
      rate: v.optional(scalar('a rate such as "10 MiB/s"', parseRate)),
    }),
    {},
  ),
  audit: v.optional(
    table({ every: v.optional(interval, "7d"), share: v.optional(share, "10%") }),
    {},
  ),
  target: v.optional(anyTable, {}),
  rule: v.optional(list(RULE), []),
});

export type DirectorySettings = v.InferOutput<typeof DIRECTORY>;
export type EncodingSettings = Pick<DirectorySettings, keyof typeof ENCODING>;
export type S3Settings = v.InferOutput<typeof S3>;
export type TapeSettings = v.InferOutput<ReturnType<typeof tapeSchema>>;
export type RuleSettings = v.InferOutput<typeof RULE>;

export interface BucketAddress {
  readonly isVirtualHosted: boolean;
  /**
   * The bucket's name, or empty if the setting names none. For a virtual-hosted address, this is
   * the first label of the host name.
   */
  readonly bucket: string;
  /** The prefix of all keys. It is empty, or ends with a slash. */
  readonly prefix: string;
  /** The base URL. Appending a key gives the URL of that object. */
  readonly url: string;
}

/**
 * Matches `BUCKET.s3.amazonaws.com` and `BUCKET.s3.REGION.amazonaws.com`, and the same in the
 * domains of AWS's other partitions. It leaves out VPC endpoints, which use path-style addresses.
 */
const AWS_VIRTUAL_HOST =
  /^.+\.s3([.-][\w.-]+)?(?<!\.vpce)\.(amazonaws\.(com|com\.cn|eu)|(c2s|csp\.hci)\.ic\.gov|sc2s\.sgov\.gov|cloud\.adc-e\.uk)$/;

export function bucketAddress(
  { s3: { endpoint, folders }, virtual_hosted }: S3Settings,
): BucketAddress {
  const { hostname } = new URL(endpoint);
  const isVirtualHosted = virtual_hosted ?? AWS_VIRTUAL_HOST.test(hostname);
  const [bucket = "", ...rest] = isVirtualHosted ? [hostname.split(".")[0], ...folders] : folders;
  const pathOf = (names: string[]) => names.map((name) => `${name}/`).join("");
  return { isVirtualHosted, bucket, prefix: pathOf(rest), url: `${endpoint}/${pathOf(folders)}` };
}

export const isCold = (settings: S3Settings): boolean =>
  settings.cold ?? /^(GLACIER|DEEP_ARCHIVE)$/i.test(settings.class ?? "");

const PAID_DAYS = new Map([
  ["STANDARD_IA", 30],
  ["ONEZONE_IA", 30],
  ["GLACIER_IR", 90],
  ["GLACIER", 90],
  ["DEEP_ARCHIVE", 180],
]);

export const paidMsOf = (settings: S3Settings): number =>
  settings.paid_for ?? (PAID_DAYS.get(settings.class?.toUpperCase() ?? "") ?? 0) * DAY_MS;
