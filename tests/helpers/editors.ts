/** A text as editors save it. */

import { Buffer } from "node:buffer";

export function savedForms(text: string): [form: string, bytes: Uint8Array][] {
  const windows = text.replaceAll("\n", "\r\n");
  return [
    ["no last line end", Buffer.from(text.trimEnd())],
    ["CR", Buffer.from(text.replaceAll("\n", "\r"))],
    ["BOM and CRLF", Buffer.from(`\ufeff${windows}`)],
    ["UTF-16LE", Buffer.from(`\ufeff${windows}`, "utf16le")],
    ["UTF-16BE", Buffer.from(`\ufeff${text}`, "utf16le").swap16()],
    ["UTF-16 without BOM", Buffer.from(text, "utf16le")],
  ];
}
