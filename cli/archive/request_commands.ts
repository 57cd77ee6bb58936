/**
 * Declares the arguments of `scoutfs archive stage`, `requests`, `wait` and `cancel`, which every
 * user can run.
 */

import { type Command, UsageError } from "../terminal/command.ts";
import { lazyImports } from "../terminal/lazy.ts";
import type { Report } from "./report.ts";

const lazy = lazyImports(import.meta);
const loadFiles = lazy<typeof import("./files.ts")>("./files.ts");
const loadRequests = lazy<typeof import("./requests.ts")>("./requests.ts");
const loadUser = lazy<typeof import("./user.ts")>("./user.ts");

type Work = (report: Report) => Promise<void>;

export const SERVER = [
  "--server <url>",
  "ask this `serve`, with the token in BEARER_TOKEN; paths begin at the volume's root",
] as const;

export function requestCommands(
  c: Command,
  performAs: (asRoot: Work, asUser?: Work) => Promise<void>,
): void {
  const perform = (work: Work) => performAs(work, work);
  c.command("stage").description("Bring the data of offline files back").argument("[path...]")
    .option(
      "--files-from <file>",
      "read paths from this file, one on each line or ended by NUL; - is standard input",
    )
    .option("-r, --recursive", "take all files below directories")
    .option("-d, --detach", "leave it to the agent, and print the id of the request")
    .option(
      "--keep <duration>",
      "hold the files online for so long; with --detach a day by default",
    )
    .option("-w, --wait", "wait for thawing, and for targets that are away")
    .option("-n, --dry-run", "show what would be done, and change nothing")
    .option(...SERVER)
    .action((paths, o) => {
      if (paths.length === 0 && o.filesFrom === undefined) {
        throw new UsageError("give paths or --files-from");
      }
      if (o.detach && o.wait) throw new UsageError("--detach and --wait exclude each other");
      if (o.dryRun && o.server !== undefined) {
        throw new UsageError("--dry-run and --server exclude each other");
      }
      const byAgent: Work = async (r) => (await loadRequests()).stage(r, paths, o);
      const here: Work = async (r) => (await loadFiles()).act(r, "stage", paths, o);
      const dry: Work = async (r) => (await loadUser()).wouldStage(r, paths, o);
      if (o.dryRun) return performAs(here, dry);
      return performAs(o.detach || (o.keep ?? o.server) !== undefined ? byAgent : here, byAgent);
    });
  c.command("requests").description("Show your stage requests, or the progress of one")
    .argument("[id]").option("--files", "with an id: show the state of each file").option(...SERVER)
    .action((id, o) => {
      if (o.files && id === undefined) throw new UsageError("--long needs the id of a request");
      return perform(async (r) => (await loadRequests()).showRequests(r, id, o));
    });
  c.command("wait").description("Wait until a stage request is done").argument("<id>").option(
    ...SERVER,
  )
    .action((id, o) => perform(async (r) => (await loadRequests()).wait(r, id, o)));
  c.command("cancel").description("End stage requests, and let their files be released again")
    .argument("<id...>").option(...SERVER)
    .action((ids, o) => perform(async (r) => (await loadRequests()).cancel(r, ids, o)));
}
