/** Opens a report in Chromium, and collects its errors and what it tries to load. */

import { pathToFileURL } from "node:url";
import { chromium, type Page } from "playwright-core";
import { ensurePackages } from "../../../setup.ts";

const QUIET = ["--disable-gpu", "--disable-quic"];

export interface Opened extends AsyncDisposable {
  readonly page: Page;
  /** Errors, messages of the console, dialogs, and requests for anything but the page. */
  readonly troubles: readonly string[];
}

function chromiumPath(): string {
  ensurePackages(["chromium"]);
  const { stdout } = new Deno.Command("sh", { args: ["-c", "command -v chromium"] }).outputSync();
  return new TextDecoder().decode(stdout).trim();
}

export async function openReport(path: string): Promise<Opened> {
  await using opening = new AsyncDisposableStack();
  const browser = await chromium.launch({ executablePath: chromiumPath(), args: QUIET });
  opening.defer(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, offline: true });
  const troubles: string[] = [], url = pathToFileURL(path).href;
  page.setDefaultTimeout(120_000);
  page.on("pageerror", ({ message }) => troubles.push(message));
  page.on("console", (message) => troubles.push(message.text()));
  page.on("dialog", (dialog) => troubles.push(dialog.message()) && dialog.dismiss());
  page.on("request", (request) => request.url() === url || troubles.push(request.url()));
  await page.goto(url);
  for (const chart of await page.locator(".chart").all()) {
    await chart.locator(".trace").first().waitFor({ state: "attached" });
  }
  const opened = opening.move();
  return { page, troubles, [Symbol.asyncDispose]: () => opened.disposeAsync() };
}
