/** Declares the arguments of `scoutfs archive serve` and `token`. */

import { Option } from "@commander-js/extra-typings";
import { type Command, UsageError } from "../terminal/command.ts";
import { lazyImports } from "../terminal/lazy.ts";
import type { Report } from "./report.ts";

const lazy = lazyImports(import.meta);
const loadServe = lazy<typeof import("./serve.ts")>("./serve.ts");
const loadToken = lazy<typeof import("./token.ts")>("./token.ts");

export function serveCommands(
  c: Command,
  perform: (asRoot: (report: Report) => Promise<void>) => Promise<void>,
): void {
  c.command("serve").description("Take stage requests from other hosts, by the WLCG Tape REST API")
    .requiredOption("--listen <addr:port>", "any address but loopback needs --cert and --key")
    .option("--cert <file>", "the server's certificate and its chain, as PEM")
    .option("--key <file>", "its private key")
    .action((o) => perform(async (r) => (await loadServe()).serveHosts(r.options.config, o)));
  c.command("token").description("Print a new token by which a user can call `serve`")
    .argument("[user]", "a name or a number")
    .addOption(
      new Option("--for <duration>", "how long it is valid").default("30d").conflicts([
        "list",
        "revoke",
      ]),
    )
    .option("-l, --list", "list the valid tokens, of all users or of one")
    .addOption(new Option("--revoke <id>", "end a token at once").conflicts("list"))
    .action((user, o) => {
      if (!o.list && (user === undefined) === (o.revoke === undefined)) {
        throw new UsageError("give a user, --list or --revoke");
      }
      return perform(async (r) => {
        const { giveToken, revoke, showTokens } = await loadToken();
        if (o.list) await showTokens(r, user);
        else await (user === undefined ? revoke(r, o.revoke!) : giveToken(r, user, o.for));
      });
    });
}
