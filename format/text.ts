/**
 * Converts between bytes and strings without loss. Names, paths and attribute values are bytes that
 * need not be UTF-8, but most code handles strings. A byte that is not part of a valid UTF-8
 * character becomes a lone surrogate U+DC80 … U+DCFF, as with Python's "surrogateescape". Valid
 * UTF-8 never decodes to lone surrogates, so the conversion can be reversed exactly.
 */

import { Buffer } from "node:buffer";

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const ESCAPE = 0xdc00;

/** The length of the valid UTF-8 character at `at`, or 0 if there is none (Unicode, table 3-7). */
function lengthAt(bytes: Uint8Array, at: number): number {
  const lead = bytes[at];
  if (lead < 0x80) return 1;
  const length = lead < 0xc2 || lead > 0xf4 ? 0 : lead < 0xe0 ? 2 : lead < 0xf0 ? 3 : 4;
  if (at + length > bytes.length) return 0;
  for (let i = 1; i < length; i++) if ((bytes[at + i] & 0xc0) !== 0x80) return 0;
  const least = lead === 0xe0 ? 0xa0 : lead === 0xf0 ? 0x90 : 0x80;
  const most = lead === 0xed ? 0x9f : lead === 0xf4 ? 0x8f : 0xbf;
  return bytes[at + 1] >= least && bytes[at + 1] <= most ? length : 0;
}

/**
 * Decodes any bytes into a string from which `bytesOfText` restores them. Invalid UTF-8 must not be
 * much slower to decode than valid text, or a user could slow the process down by choosing invalid
 * names.
 */
export function textOfBytes(bytes: Uint8Array): string {
  const whole = decoder.decode(bytes);
  if (!whole.includes("\ufffd")) return whole;
  const units = new Uint16Array(bytes.length);
  let count = 0;
  for (let at = 0; at < bytes.length;) {
    const length = lengthAt(bytes, at), lead = bytes[at++];
    let code = length === 0 ? ESCAPE + lead : length === 1 ? lead : lead & 0x7f >> length;
    for (let i = 1; i < length; i++) code = code << 6 | bytes[at++] & 0x3f;
    if (code > 0xffff) units[count++] = 0xd7c0 + (code >> 10);
    units[count++] = code > 0xffff ? 0xdc00 | code & 0x3ff : code;
  }
  let text = "";
  // Convert in chunks, because the number of arguments of a call is limited.
  for (let at = 0; at < count; at += 8192) {
    text += Reflect.apply(
      String.fromCharCode,
      null,
      units.subarray(at, Math.min(count, at + 8192)),
    );
  }
  return text;
}

/** Reverses `textOfBytes`. Any other string is encoded as UTF-8. */
export function bytesOfText(text: string): Uint8Array<ArrayBuffer> {
  if (text.isWellFormed()) return encoder.encode(text);
  // The encoder turns each lone surrogate into the three bytes of U+FFFD. For each surrogate that
  // stands for an escaped byte, replace these three bytes by that byte.
  const bytes = encoder.encode(text);
  let from = 0, to = 0;
  for (let i = 0; i < text.length; i++) {
    const code = text.codePointAt(i)!;
    const end = from + (code < 0x80 ? 1 : code < 0x800 ? 2 : code <= 0xffff ? 3 : 4);
    if (code > 0xffff) i++;
    if (code >= ESCAPE + 0x80 && code <= ESCAPE + 0xff) bytes[to++] = code - ESCAPE;
    else while (from < end) bytes[to++] = bytes[from++];
    from = end;
  }
  return bytes.slice(0, to);
}

/** The length of `bytesOfText(text)`. For a well-formed string, it is computed without encoding. */
export const byteLengthOf = (text: string): number =>
  text.isWellFormed() ? Buffer.byteLength(text) : bytesOfText(text).length;

const NAMED: Readonly<Record<string, string>> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };

/** `text` on one line and harmless to a terminal: control characters become `\n`, `\x1b`. */
export const printable = (text: string): string =>
  text.replace(
    // deno-lint-ignore no-control-regex
    /[\x00-\x1f\x7f-\x9f]/g,
    (c) => NAMED[c] ?? `\\x${c.charCodeAt(0).toString(16).padStart(2, "0")}`,
  );

/**
 * Returns the JSON properties for a text that a user chose. If the text is not valid UTF-8, `key`
 * gets U+FFFD for each invalid byte, and a second property `KEY_hex` holds the exact bytes.
 */
export function jsonText(key: string, text: string): Record<string, string> {
  if (text.isWellFormed()) return { [key]: text };
  const hex = Array.from(bytesOfText(text), (b) => b.toString(16).padStart(2, "0")).join("");
  return { [key]: text.toWellFormed(), [`${key}_hex`]: hex };
}

/**
 * Formats a name for messages. A backslash, and each byte that is not printable ASCII, becomes
 * \xNN.
 */
export function nameText(name: Uint8Array): string {
  let s = "";
  for (const c of name) {
    s += c >= 0x20 && c < 0x7f && c !== 0x5c
      ? String.fromCharCode(c)
      : `\\x${c.toString(16).padStart(2, "0")}`;
  }
  return s;
}
