/** Parses stored JSON that may be damaged, and has the schemas of fields that several formats use. */

import * as v from "valibot";

export const COUNT = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
export const ID = v.pipe(v.string(), v.regex(/^[0-9a-f]{16}$/));
/** Accepts every object, for a caller that checks the fields itself or can trust them. */
export const ANY_OBJECT = v.object({});

/**
 * Returns the parsed value, or null if `text` is not JSON or does not fit `schema`. The value keeps
 * the fields that the schema does not name, since a newer version may have added them.
 */
export function parseJson<T>(text: string, schema: v.GenericSchema): T | null {
  try {
    const value = JSON.parse(text);
    return v.is(schema, value) ? value as T : null;
  } catch (e) {
    if (e instanceof SyntaxError) return null;
    throw e;
  }
}
