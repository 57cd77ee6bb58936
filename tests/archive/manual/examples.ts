/**
 * The examples of the manual, as commands with the output that a page shows for them.
 *
 * A `console` block has a command behind each prompt. An `sh` block is one command, whose output is the
 * `text` block that follows it. An example is named "PAGE#HEADING", with "/N" for one block of that
 * section; PAGE is relative to docs/archive.
 */

import assert from "node:assert/strict";

export interface Example {
  readonly page: string;
  /** "PAGE#HEADING/N". */
  readonly block: string;
  /** Which command of the block it is, from 0. */
  readonly nr: number;
  /** "#", "$", or with a host as in "host1#". */
  readonly prompt: string;
  readonly command: string;
  readonly shown: string;
  /** Where `shown` begins in the page. Null for an `sh` block without a `text` block. */
  readonly at: number | null;
}

const fileOf = (page: string) => new URL(`../../../docs/archive/${page}.md`, import.meta.url);
export const textOf = (page: string): string => Deno.readTextFileSync(fileOf(page));

const PART =
  /^#+ (?<heading>.*)|^```(?<kind>\w*)\n(?<body>[^]*?)^```\n(?:\n```text\n(?<text>[^]*?)^```\n)?/dgm;
/** A command goes on behind `\` and `|`, and to the end of its here-document. */
const PROMPTED = /^(\w*[#$]) (.*<<END\n[^]*?^END\n|(?:.*[\\|]\n)*.*\n)((?:(?!\w*[#$] ).*\n)*)/dgm;

function* blocksOf(page: string) {
  let section = "", count = 0;
  for (const { groups, indices } of textOf(page).matchAll(PART)) {
    const { heading, kind, body, text } = groups!;
    if (heading !== undefined) {
      const anchor = heading.toLowerCase().replaceAll(/[^\w -]/g, "").replaceAll(" ", "-");
      [section, count] = [`${page}#${anchor}`, 0];
      continue;
    }
    const block = kind === "sh" || kind === "console" ? `${section}/${++count}` : section;
    yield { block, kind, body, text, places: indices!.groups! };
  }
}

/** All of a page, in its order. */
export function examplesOn(page: string): Example[] {
  return blocksOf(page).flatMap(({ block, kind, body, text = "", places }): Example[] => {
    if (kind === "sh") {
      const at = places.text?.[0] ?? null;
      return [{ page, block, nr: 0, prompt: "#", command: body, shown: text, at }];
    }
    if (kind !== "console") return [];
    return [...body.matchAll(PROMPTED)].map(({ 1: prompt, 2: command, 3: shown, indices }, nr) => (
      { page, block, nr, prompt, command, shown, at: places.body![0] + indices![3]![0] }
    ));
  }).toArray();
}

export const isNamedBy = (name: string, { block }: Example): boolean =>
  block === name || block.startsWith(`${name}/`);

export function examplesOf(name: string): Example[] {
  const found = examplesOn(name.split("#")[0]).filter((example) => isNamedBy(name, example));
  assert.ok(found.length > 0, `the manual has no example ${name}`);
  return found;
}

/** The first `toml` block of a section. */
export function settingsOf(name: string): string {
  const found = blocksOf(name.split("#")[0]).find((b) => b.block === name && b.kind === "toml");
  return found?.body ?? assert.fail(`the manual has no settings in ${name}`);
}

/** What differs from run to run. Counts, checksums and the sizes of files do not. */
const VARYING = [
  /\b[0-9-]{10}T[0-9:.]+(Z|[+-][0-9:]+)/g,
  /\b[A-Z][a-z]{2} +\d+ \d\d:\d\d\b/g,
  /(?<=packs\/)[0-9a-f]{2}\b|(?<=damaged\/)\d+|(?<=pid )\d+/g,
  /\b[0-9a-f]{16}\b|\bage1\w+/g,
  /\b[\d.]+ (ms|s|min|(.i|M)?B\/s)\b/g,
  // A pack has times in it, whose length varies.
  /(?<=\bpacks? .*|a round of )\b[\d.]+ [KM]iB\b/g,
];

function masked(text: string, varies?: RegExp): string {
  const patterns = varies === undefined ? VARYING : [...VARYING, varies];
  return patterns.reduce((rest, pattern) => rest.replaceAll(pattern, "…"), text)
    .replaceAll(/ +/g, " ");
}

/** Lines of progress, which come on a slow machine or at a host's first command. */
const PROGRESS = /^(still waiting for the cluster|building this host's index|indexing the ).*\n/gm;

function rewrite({ page, block, nr }: Example, printed: string): void {
  const { at, shown } = examplesOf(block)[nr], text = textOf(page);

  Deno.writeTextFileSync(
    fileOf(page),
    text.slice(0, at!) + printed + text.slice(at! + shown.length),
  );
}

/**
 * Null if the page shows what was printed, and else both. With SCOUTFS_SHOW=1 the page gets what was
 * printed instead.
 */
export function mismatchOf(example: Example, said: string, varies?: RegExp): string | null {
  const { block, command, shown } = example;
  const printed = said.replaceAll(PROGRESS, (line) => shown.includes(line) ? line : "")
    .replace(/[^\n]$/, "$&\n");
  if (Deno.env.get("SCOUTFS_SHOW") === "1" && example.at !== null) rewrite(example, printed);
  else if (masked(printed, varies) !== masked(shown, varies)) {
    return `${block}: ${command}--- the page shows\n${shown}--- it has printed\n${printed}`;
  }
  return null;
}
