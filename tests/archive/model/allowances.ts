/** The allowances of a process that does not have the volume open. */

import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { ReadingEnv } from "../../../archive/base/env.ts";
import { Allowances, type Visit } from "../../../archive/transfer/read/allowances.ts";

export const noVolume: Visit = () => Promise.reject(new FsError(ENOENT, "no volume"));

export const allowancesOf = ({ clock, random, monitor }: ReadingEnv, visit = noVolume) =>
  new Allowances({ clock, random, monitor, visit });
