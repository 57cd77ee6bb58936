/** The charts of the report, as the data and layouts that Plotly draws in the browser. */

import { DAY_MS } from "../../../archive/base/policy/units.ts";
import type { Usage } from "../../../archive/service/query/question.ts";
import type { Tile } from "../../../archive/service/query/report/treemap.ts";
import { UNITS } from "../../terminal/sizes.ts";
import { escapedText } from "./markup.ts";
import { filesText, shareText, sizeText } from "./words.ts";

export interface Chart {
  readonly data: readonly object[];
  readonly layout: object;
}

/** One line of a growth chart, with a value for each day. Null means no value for that day. */
export interface Series {
  readonly name: string;
  readonly color: string;
  readonly bytes: readonly (number | null)[];
}

export const COLORS = { online: "#1f62a8", offline: "#c3cedb", uncopied: "#e8850c" } as const;
export const FONT = 'system-ui, "Segoe UI", Roboto, "Liberation Sans", Arial, sans-serif';
/** A tile of the treemap is hatched if at least this share of its bytes has no copy. */
export const HATCHED_SHARE = 0.1;

const GRID = "#e8ecf1", INK = "#16202c";
const SHOWN_LEVELS = 4;
/** A bar chart has room for at least this many rows, so that a few bars do not get too thick. */
const LEAST_ROWS = 6;
const MOST_LABEL_CHARS = 40;

const LAYOUT = {
  font: { family: FONT, size: 12, color: "#39475a" },
  margin: { l: 4, r: 12, t: 4, b: 4 },
  hoverlabel: { bgcolor: "#ffffff", bordercolor: "#c3cedb", font: { color: INK } },
  legend: { orientation: "h", traceorder: "normal", x: 0, y: 1, yanchor: "bottom" },
  dragmode: false,
};

/** Returns an axis for sizes up to `most` bytes, and the number of bytes in the axis's unit. */
function sizeAxis(most: number): [axis: object, unit: number] {
  const power = Math.max(0, UNITS.findLastIndex((_, i) => most >= 2 * 1024 ** i));
  const axis = { ticksuffix: ` ${UNITS[power]}`, rangemode: "tozero", automargin: true };
  return [
    { ...axis, ticklabelstandoff: 4, gridcolor: GRID, zerolinecolor: COLORS.offline },
    1024 ** power,
  ];
}

function labelOf(name: string): string {
  const chars = [...name], isLong = chars.length > MOST_LABEL_CHARS;
  return escapedText(chars.slice(0, MOST_LABEL_CHARS).join("") + (isLong ? "…" : ""));
}

function hoverText(title: string, { files, bytes, offlineBytes, uncopiedBytes }: Usage): string {
  const line = (what: string, part: number) =>
    `${what}: ${sizeText(part)} (${shareText(part, bytes)})`;
  return [
    `<b>${escapedText(title)}</b>`,
    `${sizeText(bytes)} in ${filesText(files)}`,
    line("online", bytes - offlineBytes),
    line("offline", offlineBytes),
    line("without a copy", uncopiedBytes),
  ].join("<br>");
}

/** Blends the colors of online and offline data, according to the share that is offline. */
function colorOf({ bytes, offlineBytes }: Usage): string {
  const share = offlineBytes / bytes;
  const [from, to] = [COLORS.online, COLORS.offline].map((c) => Uint8Array.fromHex(c.slice(1)));
  return `#${from.map((level, i) => Math.round(level + share * (to[i] - level))).toHex()}`;
}

export function treemapChart(mount: string, tiles: readonly Tile[]): Chart {
  const paths: string[] = [], depths: number[] = [];
  const parents = new Set(tiles.map(({ parent }) => parent));
  for (const { parent, name } of tiles) {
    depths.push(parent === null ? 0 : depths[parent] + 1);
    const above = parent === null ? null : paths[parent];
    paths.push(
      above === null ? mount : name === null ? `the rest of ${above}` : `${above}/${name}`,
    );
  }
  // The tile of a folder whose subfolders are shown is only a frame around them, so hatch the
  // subfolders and not the frame.
  const isFrame = (i: number) => parents.has(i) && depths[i] < SHOWN_LEVELS - 1;
  const uncopied = tiles.map(({ usage }, i) => isFrame(i) ? 0 : usage.uncopiedBytes / usage.bytes);
  const colors = tiles.map(({ usage }) => colorOf(usage));
  const inks = tiles.map(({ usage }) => usage.offlineBytes > 0.4 * usage.bytes ? INK : "#ffffff");
  const trace = {
    type: "treemap",
    ids: tiles.map((_, i) => `t${i}`),
    parents: tiles.map(({ parent }) => parent === null ? "" : `t${parent}`),
    labels: tiles.map(({ parent, name }) =>
      labelOf(parent === null ? mount : name ?? "(the rest)")
    ),
    // Give each parent the value 0, so that Plotly sums its children. Our own total could differ
    // from that sum by rounding.
    values: tiles.map(({ usage }, i) => parents.has(i) ? 0 : usage.bytes),
    text: tiles.map(({ usage }) => sizeText(usage.bytes)),
    hovertext: tiles.map(({ usage }, i) => hoverText(paths[i], usage)),
    textinfo: "label+text",
    hoverinfo: "text",
    maxdepth: SHOWN_LEVELS,
    insidetextfont: { color: inks },
    outsidetextfont: { color: inks },
    tiling: { pad: 2 },
    marker: {
      colors,
      line: { color: "#ffffff", width: 1 },
      pad: { t: 22, l: 3, r: 3, b: 3 },
      pattern: {
        shape: uncopied.map((share) => share >= HATCHED_SHARE ? "/" : ""),
        solidity: uncopied.map((share) => 0.08 + 0.14 * share),
        fgcolor: COLORS.uncopied,
        bgcolor: colors,
        size: 9,
      },
    },
  };
  return { data: [trace], layout: { ...LAYOUT, margin: { l: 0, r: 0, t: 24, b: 0 } } };
}

/**
 * Returns a chart with one bar for each row. The bar has an online and an offline part. Data
 * without a copy can belong to either part, so it is drawn as a thinner bar on top of them.
 */
export function usageChart(rows: readonly (readonly [name: string, Usage])[]): Chart {
  const most = Math.max(1, ...rows.map(([, { bytes }]) => bytes)), [axis, unit] = sizeAxis(most);
  const column = (pick: (usage: Usage) => number) => rows.map(([, usage]) => pick(usage) / unit);
  const online = column(({ bytes, offlineBytes }) => bytes - offlineBytes);
  const y = [...rows.keys()], hovertext = rows.map(([name, usage]) => hoverText(name, usage));
  const bars = (name: string, color: string, x: number[], more: object = {}) => ({
    ...{ type: "bar", orientation: "h", name, x, y, width: 0.68, marker: { color } },
    ...{ hovertext, hoverinfo: "text", ...more },
  });
  const totals = { text: rows.map(([, { bytes }]) => sizeText(bytes)), textposition: "outside" };
  const ticktext = rows.map(([name]) => `${labelOf(name)} `);
  return {
    data: [
      bars("online", COLORS.online, online),
      bars("offline", COLORS.offline, column((u) => u.offlineBytes), { base: online, ...totals }),
      bars("without a copy", COLORS.uncopied, column((u) => u.uncopiedBytes), { width: 0.3 }),
    ],
    layout: {
      ...LAYOUT,
      barmode: "overlay",
      legend: { ...LAYOUT.legend, itemclick: false, itemdoubleclick: false },
      xaxis: { ...axis, range: [0, 1.2 * most / unit] },
      yaxis: {
        tickvals: y,
        ticktext,
        range: [Math.max(rows.length, LEAST_ROWS) - 0.5, -0.5],
        automargin: true,
        zeroline: false,
      },
    },
  };
}

/** Returns a chart of sizes over time. `days` are counted from 1970. */
export function growthChart(
  days: readonly number[],
  all: readonly Series[],
  { isStacked }: { isStacked: boolean },
): Chart {
  const dateOf = (day: number) => new Date(day * DAY_MS).toJSON().slice(0, 10);
  const [axis, unit] = sizeAxis(Math.max(0, ...all.flatMap(({ bytes }) => bytes.map(Number))));
  const data = all.map(({ name, color, bytes }) => ({
    type: "scatter",
    mode: days.length < 20 ? "lines+markers" : "lines",
    name: labelOf(name),
    x: days.map(dateOf),
    y: bytes.map((one) => one && one / unit),
    hovertext: bytes.map((one) => `${escapedText(name)}: ${sizeText(one ?? 0)}`),
    hoverinfo: "text+x",
    line: { color, width: 2 },
    ...isStacked && { stackgroup: "all", fillcolor: color },
  }));
  // Show at least a week, because on a range of a few days Plotly would label the hours.
  const isShort = days.at(-1)! - days[0] < 7;
  const week = { range: [days.at(-1)! - 7, days.at(-1)! + 1].map(dateOf), dtick: 2 * DAY_MS };
  const xaxis = { type: "date", showgrid: false, automargin: true, hoverformat: "%Y-%m-%d" };
  return {
    data,
    layout: {
      ...LAYOUT,
      hovermode: "x unified",
      showlegend: true,
      xaxis: { ...xaxis, ...isShort && week },
      yaxis: axis,
    },
  };
}
