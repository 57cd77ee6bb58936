/** The table of a comparison: medians, and behind each peer the first system's rate divided by its. */

/** From so many rounds on a ratio is given with its uncertainty. */
const MANY_ROUNDS = 10;

const sum = (xs: number[]): number => xs.reduce((a, b) => a + b);
export const median = (xs: number[]): number => xs.toSorted((a, b) => a - b)[xs.length >> 1];

/** The ratio of the medians; of many rounds, the geometric mean of theirs ± two standard errors. */
function ratio(ours: number[], theirs: number[]): string {
  const n = ours.length;
  if (n < MANY_ROUNDS) return (median(ours) / median(theirs)).toFixed(2);
  const logs = ours.map((rate, round) => Math.log(rate / theirs[round])), mean = sum(logs) / n;
  const error = Math.sqrt(sum(logs.map((x) => (x - mean) ** 2)) / (n - 1) / n);
  return `${Math.exp(mean).toFixed(2)} ± ${(2 * error * Math.exp(mean)).toFixed(2)}`;
}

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
    const of = (system: string) => rates.get(`${row.name}\t${system}`)!;
    const beside = (peer: string) => [show(row, median(of(peer))), ratio(of(ours), of(peer))];
    line([row.name, show(row, median(of(ours))), ...peers.flatMap(beside)]);
  }
}
