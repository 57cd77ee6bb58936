/** The table of a comparison: medians, and behind each peer the first system's rate divided by its. */

const median = (xs: number[]): number => xs.toSorted((a, b) => a - b)[xs.length >> 1];

/** `rates`: those of all rounds, by the names of row and system with a tab between. */
export function printTable<Row extends { name: string }>(
  rows: readonly Row[],
  [ours, ...peers]: readonly string[],
  rates: ReadonlyMap<string, number[]>,
  show: (row: Row, rate: number) => string,
): void {
  const line = (cells: string[]) => console.log(`| ${cells.join(" | ")} |`);
  line(["operation", ours, ...peers.flatMap((peer) => [peer, "ratio"])]);
  console.log(`|${"---|".repeat(2 + 2 * peers.length)}`);
  for (const row of rows) {
    const of = (system: string) => median(rates.get(`${row.name}\t${system}`)!);
    const beside = (peer: string) => [show(row, of(peer)), (of(ours) / of(peer)).toFixed(2)];
    line([row.name, show(row, of(ours)), ...peers.flatMap(beside)]);
  }
}
