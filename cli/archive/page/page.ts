/**
 * Assembles the report as one self-contained HTML page, which embeds Plotly for the charts.
 *
 * Invariant: the page's Content-Security-Policy lets the browser load nothing, and run only our two
 * scripts. So even a file name that was wrongly treated as markup could not leak any data.
 */

import { createHash } from "node:crypto";
import plotly from "plotly.js-dist-min" with { type: "text" };
import type { ArchiveStatus } from "../../../archive/service/status/status.ts";
import { DAY_MS } from "../../../archive/base/policy/units.ts";
import type { Usage } from "../../../archive/service/query/question.ts";
import type { Figures } from "../../../archive/service/query/report/figures.ts";
import type { TreeSample } from "../../../archive/stored/state/home_values.ts";
import { localTime } from "../times.ts";
import {
  type Chart,
  COLORS,
  growthChart,
  HATCHED_SHARE,
  treemapChart,
  usageChart,
} from "./charts.ts";
import * as health from "./health.ts";
import { Markup, markup } from "./markup.ts";
import { STYLE } from "./style.ts";
import { countText, filesText, minuteText, shareText, sizeText } from "./words.ts";

export interface Contents extends Figures {
  readonly mount: string;
  readonly host: string;
  readonly status: ArchiveStatus;
  readonly userName: (uid: number) => string;
}

interface Panel {
  readonly id: string;
  readonly title: string;
  readonly note: Markup;
  /** The chart, or a text that explains why there is none. */
  readonly chart: Chart | string;
  readonly isWide?: true;
}

const TARGET_COLORS = ["#1d9a8a", "#7a55b3", "#c2477d", "#8a7a1c", "#5a6879"];
const NO_DATA = "The volume has no data yet.";

const DRAW = `
for (const [id, { data, layout }] of JSON.parse(document.getElementById("charts").text)) {
  Plotly.newPlot(id, data, layout, { displayModeBar: false, responsive: true });
}`;

function summary({ total, status: { space } }: Contents): Markup {
  const { files, bytes, offlineFiles, offlineBytes, uncopiedFiles, uncopiedBytes } = total;
  const part = (some: number, count: number) => `${shareText(some, bytes)}, ${filesText(count)}`;
  const cards = [
    ["All files", sizeText(bytes), filesText(files)],
    ["Online", sizeText(bytes - offlineBytes), part(bytes - offlineBytes, files - offlineFiles)],
    ["Offline", sizeText(offlineBytes), part(offlineBytes, offlineFiles)],
    ["Without a copy", sizeText(uncopiedBytes), part(uncopiedBytes, uncopiedFiles)],
    [
      "Data device",
      shareText(space.total - space.free, space.total),
      `of ${sizeText(space.total)} is in use`,
    ],
  ].map(([name, figure, more]) =>
    markup`<div><dt>${name}</dt><dd>${figure} <small>${more}</small></dd></div>`
  );
  return markup`<dl id="summary" class="wide">${cards}</dl>`;
}

function treemapPanel({ mount, tiles, total }: Contents): Panel {
  const note = markup`A tile's area is its size. Click a folder to open it. &emsp;
    online<i class="key scale"></i>offline
    <i class="key hatched"></i>${`${100 * HATCHED_SHARE}%`} or more without a copy`;
  const chart = total.bytes === 0 ? NO_DATA : treemapChart(mount, tiles);
  return { id: "treemap", title: "Where the bytes are", note, chart, isWide: true };
}

const dayOf = (time: number): number => Math.floor(time / DAY_MS);

/**
 * Returns the chart of the files' growth. Today's stored sample may be hours old, so this chart and
 * that of `storageGrowthPanel` replace it with the current figures.
 */
function treeGrowthPanel({ growth: { tree }, total, asOf }: Contents): Panel {
  const samples: TreeSample[] = [
    ...tree.filter(([day]) => day < dayOf(asOf)),
    [dayOf(asOf), total.files, total.bytes, total.offlineBytes],
  ];
  const series = [
    {
      name: "online",
      color: COLORS.online,
      bytes: samples.map(([, , all, offline]) => all - offline),
    },
    { name: "offline", color: COLORS.offline, bytes: samples.map(([, , , offline]) => offline) },
  ];
  const chart = growthChart(samples.map(([day]) => day), series, { isStacked: true });
  const note = markup`Measured once a day, since the first report or question.`;
  return { id: "tree-growth", title: "Growth of the files", note, chart };
}

function storageGrowthPanel({ growth: { storage }, status }: Contents): Panel {
  const { time, space, media } = status,
    stored = new Map(status.targets.map(({ name }) => [name, 0]));
  for (const { target, bytes } of media) stored.set(target, stored.get(target)! + bytes);
  const samples = [
    ...storage.filter(([day]) => day < dayOf(time))
      .map(([day, device, targets]) => ({
        day,
        device,
        targets: new Map(Object.entries(targets)),
      })),
    { day: dayOf(time), device: space.total - space.free, targets: stored },
  ];
  const names = [...new Set(samples.flatMap(({ targets }) => [...targets.keys()]))];
  const series = [
    ...names.map((name, i) => ({
      name,
      color: TARGET_COLORS[i % TARGET_COLORS.length],
      bytes: samples.map(({ targets }) => targets.get(name) ?? null),
    })),
    { name: "data device", color: COLORS.online, bytes: samples.map(({ device }) => device) },
  ];
  const chart = growthChart(samples.map(({ day }) => day), series, { isStacked: false });
  const note = markup`Packs before compression, with earlier versions and deleted files.`;
  return { id: "storage-growth", title: "Growth of the targets", note, chart };
}

function usagePanels({ total, owners, otherOwners, ages, userName }: Contents): Panel[] {
  const rows = owners.map(([uid, usage]): [string, Usage] => [userName(uid), usage]);
  const { count, usage } = otherOwners;
  if (count > 0) rows.push([`${countText(count)} more`, usage]);
  return [{
    id: "owners",
    title: "By owner",
    note: markup`The users with the most bytes.`,
    chart: total.files === 0 ? NO_DATA : usageChart(rows),
  }, {
    id: "ages",
    title: "By age",
    note: markup`The time since a file was modified.`,
    chart: total.files === 0 ? NO_DATA : usageChart(ages),
  }];
}

function sectionOf({ id, title, note, chart, isWide }: Panel): Markup {
  const body = typeof chart === "string"
    ? markup`<p>${chart}</p>`
    : markup`<p>${note}</p><div id="${id}" class="chart"></div>`;
  return markup`<section class="${isWide ? "wide" : ""}"><h2>${title}</h2>${body}</section>`;
}

export function pageOf(contents: Contents): string {
  const { mount, host, status, asOf } = contents;
  const panels = [
    treemapPanel(contents),
    treeGrowthPanel(contents),
    storageGrowthPanel(contents),
    ...usagePanels(contents),
  ];
  const charts = panels.flatMap(({ id, chart }) => typeof chart === "string" ? [] : [[id, chart]]);
  // Escape the `<` of `<!--`, `<script` and `</script`, which would end a script element early or
  // hide its end. In a JavaScript string, `\x3c` means the same as `<`.
  const scripts = [plotly, DRAW].map((code) => code.replace(/<(?=!--|\/?script)/gi, "\\x3c"));
  const hashes = scripts.map((code) => createHash("sha256").update(code).digest("base64"));
  const policy = "default-src 'none'; base-uri 'none'; form-action 'none'; img-src data:; " +
    `style-src 'unsafe-inline'; script-src ${hashes.map((h) => `'sha256-${h}'`).join(" ")}`;
  const json = new Markup(JSON.stringify(charts).replaceAll("<", "\\u003c"));
  return markup`<!doctype html>
<html lang="en"><head><meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="${policy}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<title>Archive of ${mount}</title><style>${new Markup(STYLE)}</style></head>
<body><main>
<header><div><h1>Archive of ${mount}</h1><p>As of ${minuteText(asOf)}, on ${host}</p></div>
${health.verdictBadge(status)}</header>
<noscript class="wide">The charts need JavaScript.</noscript>
${health.problemsSection(status)}${summary(contents)}${panels.map(sectionOf)}
${health.targetsSection(status)}${health.cartridgesSection(status)}
${health.rehearsalsSection(mount, status)}
<footer>Archive ${status.archive}, as of ${localTime(asOf)}. Sizes are those of regular files.
This page has names and sizes of all users' files.</footer>
</main>
<script id="charts" type="application/json">${json}</script>
${scripts.map((code) => markup`<script>${new Markup(code)}</script>`)}
</body></html>
`.source;
}
