/** A refusal to change a volume, with several reasons: each is shown on a line of its own. */

import { FsError } from "../io/errors.ts";

export class Refusal extends FsError {
  constructor(errno: number, readonly reasons: readonly string[]) {
    super(errno, reasons.join("\n"));
  }
}
