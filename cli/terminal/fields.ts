/** `NAME VALUE` lines of `stat` and `statfs`, one field alone, or JSON (interfaces §12.2). */

import { printable } from "../../format/text.ts";
import { printError, printLine } from "./output.ts";

const NAME_WIDTH = 17;

/** Names and values in the order of printing; `text` is what the reference prints. */
export interface Field {
  readonly name: string;
  readonly text: string;
  readonly json: string | number;
}

export interface FieldOptions {
  singleField?: string;
  json?: true;
}

/** Prints all fields, or the one asked for; an unknown one is status 1. */
export function printFields(fields: readonly Field[], options: FieldOptions): void {
  const { singleField } = options;
  if (singleField !== undefined) {
    const field = fields.find((f) => f.name === singleField);
    if (field === undefined) {
      printError(`unknown field: '${printable(singleField)}'`);
      Deno.exitCode = 1;
    } else printLine(options.json ? JSON.stringify(field.json) : field.text);
  } else if (options.json) {
    printLine(JSON.stringify(Object.fromEntries(fields.map((f) => [f.name, f.json]))));
  } else {
    for (const f of fields) printLine(`${f.name.padEnd(NAME_WIDTH)} ${f.text}`);
  }
}

/** A number for JSON, in which only those up to 2^53 are exact: greater ones are strings. */
export function jsonNumber(n: number | bigint): number | string {
  const exact = n <= Number.MAX_SAFE_INTEGER && n >= Number.MIN_SAFE_INTEGER;
  return exact ? Number(n) : `${n}`;
}

export const countField = (name: string, value: number | bigint): Field => ({
  name,
  text: `${value}`,
  json: jsonNumber(value),
});
