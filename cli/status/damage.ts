/** The volume's record of damage (format/damage_record.ts), as `scoutfs status` shows it. */

import type { DamageRecord, FailedFile, Finding } from "../../format/damage_record.ts";
import { printable } from "../../format/text.ts";
import { PathFinder } from "../../fs/check/paths.ts";
import { readDamage } from "../../fs/io/damage_block.ts";
import type { Device } from "../../fs/io/device.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";

export interface KnownDamage {
  readonly findings: readonly Pick<Finding, "kind" | "text" | "host" | "at">[];
  /** From the volume's root, as fsck writes paths. More files may be affected. */
  readonly files: readonly string[];
}

/** Throws FsError when the data device cannot be read. */
export function knownDamage(meta: Device, data: Device, fsid: bigint): KnownDamage {
  const record = readDamage(data, fsid);
  return {
    findings: record.findings.map(({ kind, text, host, at }) => ({ kind, text, host, at })),
    files: record.files.length === 0 ? [] : pathsOf(meta, record),
  };
}

function pathsOf(meta: Device, { files }: DamageRecord): string[] {
  const paths = new PathFinder(meta, new SystemRandom());
  const pathOf = ({ ino, name }: FailedFile): string => {
    const own = paths.pathOf(ino) ?? `<${ino}>`;
    return name === undefined ? own : `${own.replace(/\/$/, "")}/${name}`;
  };
  return [...new Set(files.map(pathOf))];
}

/** For the verdict, each with the next step. */
export function damageProblems({ findings }: KnownDamage): string[] {
  const kinds = new Set(findings.map(({ kind }) => kind)), problems: string[] = [];
  if (kinds.delete("data")) {
    problems.push(
      "the data device has unreadable sectors: restore or remove the files, then run `scoutfs fsck --online`",
    );
  }
  if (kinds.size === 0) return problems;
  const stalls = kinds.has("merging") ? ", and merging has stalled" : "";
  const next = "run `scoutfs fsck --online`, then unmount everywhere and repair what it finds";
  return [`metadata is damaged${stalls}: ${next}`, ...problems];
}

/** Rows of a label and a text. */
export function damageRows({ findings, files }: KnownDamage): string[][] {
  const labelled = (label: string, texts: readonly string[]) =>
    texts.map((text, i) => [i === 0 ? label : "", printable(text)]);
  const line = ({ text, host, at }: KnownDamage["findings"][number]): string =>
    at === 0 ? text : `${new Date(at).toISOString().slice(0, 19)}Z ${host}: ${text}`;
  return [...labelled("damage:", findings.map(line)), ...labelled("affects:", files)];
}
