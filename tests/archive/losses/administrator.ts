/**
 * An administrator who knows what was lost, and nothing of the program. She types the commands of the
 * recovery page's table and those that messages name, and repeats the table's commands that have failed.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { Monitor } from "../../../archive/base/monitor.ts";
import { AgentDaemon } from "../../../archive/host/daemons/agent.ts";
import { type Loss, LOSSES, type LossName, type Site } from "./site.ts";

const PAGE = new URL("../../../docs/archive/recovery.md", import.meta.url);
const ROUNDS = 3, USAGE_ERROR = 64, MOST_LOOKS = 120;

/** The rows of the page's first table, each with its commands. */
export const TABLE = Deno.readTextFileSync(PAGE).match(/(^\|.*\n)+/m)![0].trim().split("\n").slice(
  2,
)
  .map((line) => line.split("|"))
  .map(([, what, how]) => ({ what: what.trim(), commands: quotedIn(how, /`(.+?)`/g) }));

function quotedIn(text: string, pattern: RegExp): string[] {
  return [...new Set(text.matchAll(pattern).map((match) => match[1]))];
}

async function recoverConfig(site: Site): Promise<void> {
  const key = site.path(existsSync(site.path("agent.key")) ? "agent.key" : "spare.key");
  for (let line = `recover-config --directory ${site.path("vault")}`;;) {
    const { code, said } = await site.archive(line);
    if (code === 0) return Deno.writeTextFileSync(site.config, said);
    const option = quotedIn(said, /add `(--.+?)`/g).at(0)?.replace("FILE", key);
    assert.ok(option !== undefined && !line.includes(option), "a dead end");
    line += ` ${option}`;
  }
}

/** Whether the message has asked for a change of a file, which is then made. */
function editAsTold(site: Site, said: string): boolean {
  const [keyFile] = quotedIn(said, /key file (\S+): .*put your copy of it there/g);
  const [writer] = quotedIn(said, /the key (age1\w+): if that key was yours, add it to `writers`/g);
  if (keyFile) Deno.copyFileSync(site.path("spare.key"), keyFile);
  if (writer) {
    const text = Deno.readTextFileSync(site.config);
    Deno.writeTextFileSync(
      site.config,
      text.replace("[target.vault]", `$&\nwriters = ["${writer}"]`),
    );
  }
  const inTheWay = said.includes("move aside each")
    ? quotedIn(said, /^error: (\S+): exists/gm)
    : [];
  for (const path of inTheWay) Deno.renameSync(path, `${path}.aside`);
  return Boolean(keyFile ?? writer ?? inTheWay[0]);
}

/** Returns whether it has succeeded. Advice that is among `typed` is not followed again. */
async function type(site: Site, line: string, typed = new Set<string>()): Promise<boolean> {
  if (line === "recover-config") return await recoverConfig(site).then(() => true);
  const { code, said } = await site.archive(line);
  assert.notEqual(code, USAGE_ERROR, `${line} cannot be typed`);
  assert.doesNotMatch(said, /internal error/);
  if (editAsTold(site, said)) return await type(site, line, typed);
  typed.add(line);
  for (const advice of quotedIn(said, /`scoutfs archive (.+?)`/g)) {
    if (!typed.has(advice) && !advice.includes("--give-up")) await type(site, advice, typed);
  }
  return code === 0;
}

function commandsFor({ volume }: Site, losses: readonly LossName[]): string[] {
  return TABLE.flatMap(({ what, commands }) =>
    losses.filter((name) => what.startsWith(LOSSES[name].row)).flatMap((name) =>
      commands.map((line) =>
        line.replace("NAME", name).replace("PATH", `${volume.mnt}/work/deleted`)
      )
    )
  );
}

/** Starts the agent, and returns what `status` says once its last line is `verdict`. */
async function awaitVerdict(site: Site, verdict: RegExp): Promise<string> {
  const stop = new AbortController(), monitor = new Monitor((line) => site.transcript.push(line));
  await using agent = new AgentDaemon(site.config, monitor, false, stop.signal);
  const running = agent.run();
  try {
    for (let looks = 0;; looks++) {
      await setTimeout(500);
      const { said } = await site.archive("status");
      if (verdict.test(said)) return said;
      assert.ok(looks < MOST_LOOKS, `status never says ${verdict}`);
      site.transcript.pop();
    }
  } finally {
    stop.abort();
    await running;
  }
}

/** A file whose name was taken is where a message has said. */
async function assertFilesEqual(site: Site, lost: readonly string[]): Promise<void> {
  const { mnt } = site.volume, told = site.transcript.join("\n");
  assert.equal((await site.archive(`stage -r ${mnt}`)).code, 0);
  for (const [path, text] of site.files) {
    if (lost.includes(path)) continue;
    const [place = path] = quotedIn(told, new RegExp(`${mnt}/${path}: .* goes to (\\S+)`, "g"));
    assert.equal(Deno.readTextFileSync(`${mnt}/${place}`), text, path);
  }
}

export async function loseAndRecover(site: Site, losses: readonly LossName[]): Promise<void> {
  const { mnt } = site.volume, lost = losses.includes("a") ? ["solo/only"] : [];
  await site.reset();
  const all = losses.map((name): Loss => LOSSES[name]);
  for (const loss of all) if (!loss.isMounted) await loss.strike(site);
  await site.mount();
  for (const loss of all) if (loss.isMounted) await loss.strike(site);
  try {
    let open = commandsFor(site, losses);
    for (let round = 0; round < ROUNDS && open.length > 0; round++) {
      const failed: string[] = [];
      for (const line of open) if (!await type(site, line)) failed.push(line);
      await type(site, "status");
      open = failed;
    }
    if (lost.length > 0) {
      const said = await awaitVerdict(
        site,
        /^critical: no good copy is known of 1 offline file(;|$)/m,
      );
      assert.ok(said.includes(`${mnt}/${lost[0]}`), "status does not name the lost file");
      await Deno.remove(`${mnt}/${lost[0]}`);
    }
    await awaitVerdict(site, /^ok: all is well/m);
    await assertFilesEqual(site, lost);
  } catch (e) {
    throw new Error(`${losses.join(" + ")}: ${e}\n${site.transcript.join("\n")}`, { cause: e });
  }
}
