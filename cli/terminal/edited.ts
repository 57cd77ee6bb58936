/** Files that people edit, however their editor saved them. */

import { textOfBytes } from "../../format/text.ts";

/** The text with "\n" between lines, and without marks of byte order or of the file's end. */
export function editedText(bytes: Uint8Array): string {
  const wide = utf16Of(bytes);
  const text = wide === null ? textOfBytes(bytes) : new TextDecoder(wide).decode(bytes);
  // deno-lint-ignore no-control-regex
  return text.replace(/\r*\n|\r/g, "\n").replace(/^\ufeff+|\x1a$/gm, "");
}

/** By the byte order mark, or by the zero half of a first character of ASCII. */
function utf16Of([first, second]: Uint8Array): string | null {
  if (first === 0xff && second === 0xfe || second === 0) return "utf-16le";
  return first === 0xfe && second === 0xff || first === 0 ? "utf-16be" : null;
}
