/** `scoutfs archive recover-config`: it needs no volume, and writes nothing. */

import { resolve } from "node:path";
import { stringify } from "smol-toml";
import type { Target } from "../../archive/base/target.ts";
import { labelNumbers } from "../../archive/stored/catalog/documents.ts";
import { type Config, parseConfig } from "../../archive/base/policy/config.ts";
import { TomlDocument } from "../../archive/base/policy/document.ts";
import { portableText } from "../../archive/base/policy/portable.ts";
import { CONFIGURATIONS } from "../../archive/stored/state/configurations.ts";
import { ENOENT } from "../../format/errno.ts";
import { bytesOfText } from "../../format/text.ts";
import { FsError } from "../../fs/io/errors.ts";
import { invalidValue, UsageError } from "../terminal/command.ts";
import { openTargets, readConfig, uidOf } from "../../archive/host/env.ts";
import { timeText } from "./progress.ts";
import type { Report } from "./report.ts";

interface Options {
  readonly directory?: string;
  readonly s3?: string;
  readonly credentials?: string;
  readonly encrypt?: string;
  readonly compress?: boolean;
  readonly number?: string;
}

/** Of the one target that the options name; null if they name none. */
function configOf({ directory, s3, credentials, encrypt, compress }: Options): Config | null {
  if (directory === undefined && s3 === undefined) {
    if ((credentials ?? encrypt ?? compress) === undefined) return null;
    throw new UsageError("name the target with --directory or --s3");
  }
  const paths = Object.entries({ directory, credentials, encrypt })
    .map(([key, path]) => [key, path && resolve(path)]);
  const given = { ...Object.fromEntries(paths), s3, compress: compress ? "zstd" : undefined };
  const text = stringify({ mount: "/nonexistent", target: { given } });
  return parseConfig("the options", bytesOfText(text), uidOf);
}

async function storedOn(target: Target, number: string | undefined) {
  await labelNumbers(target);
  const numbers = await CONFIGURATIONS.numbers(target), last = numbers.at(-1);
  if (last === undefined) return null;
  const nr = number === undefined ? last : numbers.find((nr) => `${nr}` === number);
  if (nr === undefined) throw invalidValue(`--number ${number}: the target has 1 to ${last}`);
  return { ...await CONFIGURATIONS.read(target, nr), nr, last };
}

export async function recoverConfig(report: Report, options: Options): Promise<void> {
  const config = configOf(options) ?? readConfig(report.options.config);
  await using env = openTargets(config, report.monitor);
  for (const target of env.targets.values()) {
    const stored = await storedOn(target, options.number);
    if (stored === null) continue;
    const { nr, last, time } = stored;
    // Once more, since whoever can write to the target can have made it.
    const text = portableText(new TomlDocument(CONFIGURATIONS.key(nr), bytesOfText(stored.text)));
    const head = `# Configuration ${nr} of ${last}, stored at ${
      timeText(time)
    }. Read it before you use it.`;
    return report.result({ number: nr, last, time, text }, head, ...text.trimEnd().split("\n"));
  }
  const why = "it is not the archive's, has no catalog, or only an older scoutfs has written to it";
  throw new FsError(ENOENT, `no configuration is stored there: ${why}`);
}
