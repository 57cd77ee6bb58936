/**
 * `scoutfs archive recover-config`, which prints the configuration that is stored on a target. It
 * needs no volume, and writes nothing.
 */

import { resolve } from "node:path";
import { stringify } from "smol-toml";
import { rethrowIfFatal, SettingError } from "../../archive/base/errors.ts";
import type { Target } from "../../archive/base/target.ts";
import { labelNumbers } from "../../archive/stored/catalog/documents.ts";
import { type Config, locationOf, parseConfig } from "../../archive/base/policy/config.ts";
import { TomlDocument } from "../../archive/base/policy/document.ts";
import { putKeysInto } from "../../archive/base/policy/given_keys.ts";
import { portableText } from "../../archive/base/policy/portable.ts";
import { CONFIGURATIONS } from "../../archive/stored/state/configurations.ts";
import { ENOENT } from "../../format/errno.ts";
import { bytesOfText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { exists } from "../../fs/sys/paths.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { openTargets, readConfig } from "../../archive/host/env.ts";
import { timeText } from "./progress.ts";
import type { Report } from "./report.ts";

interface Options {
  readonly directory?: string;
  readonly s3?: string;
  readonly credentials?: string;
  readonly encrypt?: string;
  readonly writers?: readonly string[];
  readonly compress?: boolean;
  readonly number?: string;
}

/** Builds a configuration for the one target that the options name. Null if they name none. */
function configOf(
  { directory, s3, credentials, encrypt, writers, compress }: Options,
): Config | null {
  if (directory === undefined && s3 === undefined) {
    if ((credentials ?? encrypt ?? writers ?? compress) === undefined) return null;
    throw new UsageError("name the target with --directory or --s3");
  }
  const paths = Object.entries({ directory, credentials, encrypt })
    .map(([key, path]) => [key, path && resolve(path)]);
  const given = {
    ...Object.fromEntries(paths),
    s3,
    writers,
    compress: compress ? "zstd" : undefined,
  };
  const text = stringify({ mount: "/nonexistent", target: { given } });
  return parseConfig("the options", bytesOfText(text), () => null);
}

async function storedOn(target: Target, number: string | undefined) {
  await labelNumbers(target);
  const numbers = await CONFIGURATIONS.numbers(target), last = numbers.at(-1);
  if (last === undefined) return null;
  const nr = number === undefined ? last : numbers.find((nr) => `${nr}` === number);
  if (nr === undefined) throw invalidValue(`--number ${number}: the target has 1 to ${last}`);
  return { ...await CONFIGURATIONS.read(target, nr), nr, last };
}

/**
 * Rewords the error to name the missing option. A user who names the target with options has no
 * configuration file in which to add the setting.
 */
function inTermsOfOptions({ lacks, errno }: SettingError): FsError {
  const text = lacks === "encoding"
    ? "the target is encrypted or compressed: add `--encrypt FILE` with a secret key, or `--compress`"
    : lacks === "compression"
    ? "the target is compressed: add `--compress`"
    : `the target was written with another key: if it was yours, add \`--writers ${lacks.writer}\`; ` +
      "if not, the target is forged";
  return new FsError(errno, text);
}

/**
 * Prints a stored configuration, by default the newest. Reads all targets, since any one of them
 * may be lost, or may have missed the last change.
 */
export async function recoverConfig(report: Report, options: Options): Promise<void> {
  const given = configOf(options), failures: FsError[] = [], found = [];
  await using env = openTargets(
    given ?? readConfig(report.options.config, () => 0),
    report.monitor,
  );
  for (const target of env.targets.values()) {
    const stored = await storedOn(target, options.number).catch(rethrowIfFatal);
    if (stored instanceof SettingError && given !== null) throw inTermsOfOptions(stored);
    if (stored instanceof FsError) failures.push(stored);
    else if (stored !== null) found.push({ ...stored, name: target.name });
  }
  // Each target numbers its configurations separately, so `--number` refers to the first target
  // that has any.
  const [stored] = options.number === undefined ? found.sort((a, b) => b.time - a.time) : found;
  if (stored === undefined) {
    const why =
      "it is not the archive's, has no catalog, or only an older scoutfs has written to it";
    const message = failures.map((e) => e.message).join("; ");
    throw new FsError(ENOENT, message || `no configuration is stored there: ${why}`);
  }
  for (const { message } of failures) report.problem(`a newer one may exist: ${message}`);
  const { nr, last, time } = stored;
  const document = new TomlDocument(CONFIGURATIONS.key(nr), bytesOfText(stored.text));
  for (const settings of found.map(({ name }) => env.config.targets.get(name)!)) {
    if (putKeysInto(document.value, settings, exists)) continue;
    report.note(
      `warning: add the keys of ${locationOf(settings)} yourself: no target has that place`,
    );
  }
  // Commands and comments were stripped before the configuration was stored. Strip them again,
  // because anybody who can write to the target could have stored a text with a harmful command.
  const text = portableText(document);
  const head = `# Configuration ${nr} of ${last}, stored at ${timeText(time)}.`;
  const lines = [`${head} Read it before you use it.`, ...text.trimEnd().split("\n")];
  report.result({ number: nr, last, time, text }, ...lines);
}
