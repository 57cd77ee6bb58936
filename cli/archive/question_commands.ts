/**
 * Declares the arguments of `scoutfs archive find`, `du` and `quota`, which every user can run, and
 * of `quota set`, which only root can run.
 */

import { Option } from "@commander-js/extra-typings";
import type { Command } from "../terminal/command.ts";
import { lazyImports } from "../terminal/lazy.ts";
import { ANSWERING } from "../../archive/host/sockets/answering_flag.ts";
import type { Report } from "./report.ts";

const lazy = lazyImports(import.meta);
const loadAnswering = lazy<typeof import("./answering.ts")>("./answering.ts");
const loadDu = lazy<typeof import("./du.ts")>("./du.ts");
const loadFind = lazy<typeof import("./find.ts")>("./find.ts");
const loadQuota = lazy<typeof import("./quota.ts")>("./quota.ts");

type Work = (report: Report) => Promise<void>;

const repeated = (text: string, earlier: string[] = []) => [...earlier, text];
const PATH = ["[path]", "default: the working directory; for root outside it, the volume"] as const;

export function questionCommands(
  c: Command,
  performAs: (asRoot: Work, asUser?: Work) => Promise<void>,
): void {
  const perform = (work: Work) => performAs(work, work);
  const past = ["deleted", "at"];
  c.command("find").description("List files by name, owner, size, time and state, without a walk")
    .argument("[path...]", PATH[1])
    .option("--name <pattern>", "as in `find`: '*.mov'; may be repeated", repeated)
    .option("--type <letters>", "f, d, l, p, s, b or c, with commas", repeated)
    .option("--size <bytes>", "+1G: larger; -10k: smaller; give both for a range", repeated)
    .option("--user <names>", "names or numbers, with commas", repeated)
    .option("--group <names>", "names or numbers, with commas", repeated)
    .option("--project <numbers>", "with commas", repeated)
    .option("--modified-since <time>", 'its contents: "2026-03-01 14:00", "2h ago"')
    .option("--modified-before <time>")
    .option("--changed-since <time>", "its contents, name, owner, mode or attributes")
    .option("--changed-before <time>")
    .option("--accessed-since <time>", "as far as the mount keeps access times")
    .option("--accessed-before <time>")
    .addOption(
      new Option("--offline", "some or all data is released").conflicts(["online", ...past]),
    )
    .addOption(new Option("--online", "regular files with all their data").conflicts(past))
    .option("--uncopied", "its contents have no copy")
    .addOption(new Option("--deleted", "deleted, and still in a restore point").conflicts("at"))
    .option("--since <time>", "with --deleted: only after that time")
    .option("--at <time>", "in the tree as it was then")
    .option("--target <name>", "some of it has a copy there")
    .option("--cartridge <barcode>", "some of it has a copy there")
    .addOption(new Option("-0, --print0", "end each path with a zero byte").conflicts("long"))
    .option("-l, --long", "also print mode, owner, size, time and state")
    .action((paths, o) => perform(async (r) => (await loadFind()).find(r, paths, o)));
  const by = new Option("--by <what>", "a row for each")
    .choices(["dir", "user", "group", "project", "age"] as const).default("dir" as const);
  c.command("du").description("Sum up files and bytes: online, offline, and without a copy")
    .argument(...PATH).addOption(by)
    .action(async (path, o) => {
      if (Deno.env.has(ANSWERING)) await (await loadAnswering()).answerQuestion();
      else await perform(async (r) => (await loadDu()).du(r, path, o.by));
    });
  const quota = c.command("quota").description("Show the quotas, and how much of them is used")
    .argument("[path]", "for users: any path of the volume; default: the working directory")
    .action((path) => perform(async (r) => (await loadQuota()).showQuotas(r, path)));
  quota.command("set").description("Limit the bytes and files of a user, a group or a project")
    .option("--user <name>", "a name or a number")
    .option("--group <name>", "a name or a number")
    .option("--project <number>", "see set-attr-x")
    .option("--bytes <size>", "such as 10T, offline bytes included; or none")
    .option("--files <count>", "such as 1M, a million regular files; or none")
    .action((o) => performAs(async (r) => (await loadQuota()).setQuota(r, o)));
}
