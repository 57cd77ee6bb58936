/** Tests that repeat one check take a sample of their cases, unless `SCOUTFS_LONG=1` is set. */

const IS_LONG = Deno.env.get("SCOUTFS_LONG") === "1";

export const sampleOr = <T>(sample: T, long: T): T => IS_LONG ? long : sample;

/** From one interrupted step to the next. It is odd, since the parity can choose who crashes. */
export const STEP_STRIDE = sampleOr(7, 1);

/** For the title of a test that tries every step only in its long form. */
export const TRIED_STEPS = sampleOr("a sample of the steps", "any step");
