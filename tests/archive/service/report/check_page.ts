/** Looks at the page of mount_test.ts in Chromium: `check_page.ts FILE MOUNT`. */

import assert from "node:assert/strict";
import { openReport } from "./browser.ts";

const [file, mount] = Deno.args;
/** As the page must show the directories of mount_test.ts. */
const ODD_NAMES = [
  "<img src=x onerror=alert(1)>",
  "<a href='x'>&lt;<b>%{label}",
  "<!--<script>",
  String.raw`\x1b[31m\n\xff\u202e`,
];

await using opened = await openReport(file);
const { page, troubles } = opened;
const textsOf = (selector: string) => page.locator(selector).allTextContents();
const tile = (name: string) => page.locator("#treemap .slice", { hasText: name });

assert.deepEqual(await textsOf("#summary dd"), [
  "22.00 MiB 7 files",
  "14.00 MiB 64%, 6 files",
  "8.00 MiB 36%, 1 file",
  "2.00 MiB 9%, 1 file",
  (await textsOf("#summary dd"))[4],
]);
const labels = await textsOf("#treemap .slicetext tspan.line");
for (const name of ODD_NAMES) assert.ok(labels.includes(name), `${name} is not in ${labels}`);
assert.equal(await page.locator("img, a, main script").count(), 0);
assert.deepEqual(await textsOf("#owners .ytick"), ["root ", "4321 "]);
assert.deepEqual(await textsOf("#ages .ytick"), ["under 7 days ", "over 10 years "]);
assert.deepEqual(await textsOf("#tree-growth .legendtext"), ["online", "offline"]);
assert.deepEqual(await textsOf("#storage-growth .legendtext"), ["nas", "vault", "data device"]);
assert.deepEqual(await textsOf("#targets .badge"), ["ok", "ok"]);
assert.deepEqual(await textsOf("#rehearsals .badge"), ["failed", "passed"]);
const [failure] = await textsOf("#rehearsals li");
assert.ok(failure.startsWith(`nas: ${mount}/<!--<script>/f: packs/`), failure);
assert.match((await textsOf("#problems li")).join(), /target nas has failed its last rehearsal/);

const areaOf = async (name: string) => {
  const { width, height } = (await tile(name).locator("path").boundingBox())!;
  return width * height;
};
const ratio = await areaOf("film") / await areaOf("fresh");
assert.ok(ratio > 3.8 && ratio < 4.2, `8 MB take ${ratio} times the area of 2 MB`);
const styleOf = (name: string) => tile(name).locator("path").getAttribute("style");
assert.match((await styleOf("film"))!, /fill: rgb\(195, 206, 219\)/);
assert.match((await styleOf("<img"))!, /fill: rgb\(31, 98, 168\)/);
assert.match((await styleOf("fresh"))!, /fill: url\(/);

await tile("<img").hover();
await page.locator("#treemap .hovertext", { hasText: `${mount}/${ODD_NAMES[0]}` }).waitFor();
await tile("film").click();
await page.locator("#treemap .pathbar").first().waitFor();
assert.deepEqual(troubles, []);

// The page's own policy stops what no escaping has.
const stopped = await page.evaluate(`new Promise((resolve) => {
  document.addEventListener("securitypolicyviolation", (e) => resolve(e.effectiveDirective));
  document.body.insertAdjacentHTML("beforeend", "<img src='elsewhere.png'>");
})`);
assert.equal(stopped, "img-src");
