/** Formats sizes for people, in powers of 1024 and with two decimals. */

export const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"] as const;

/** Returns text such as `256.00 MiB`. */
export function formatSize(bytes: number | bigint): string {
  let value = Number(bytes);
  let unit = 0;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${value.toFixed(2)} ${UNITS[unit]}`;
}

/**
 * Spells a size as the reference's commands do, whose output scripts may parse (interfaces §12.1):
 * `256.00MB`, or with a space `256.00 MB`.
 */
export const referenceSize = (bytes: number | bigint, space: "" | " " = ""): string =>
  formatSize(bytes).replace(" ", space).replace("i", "");
