/** Reading something that is stored several times, from the first place that has it right. */

import type { FsError } from "../../fs/io/errors.ts";
import { DamageError, damageFrom, obstacleAmong, TargetError } from "./errors.ts";

/** Returns an error after which another copy may do, and throws all others, such as a newer format. */
export function unreadable(e: unknown): FsError {
  if (e instanceof TargetError || e instanceof DamageError) return e;
  throw e;
}

/**
 * Calls `read` with one candidate after another until it returns. If none does, it throws a
 * TargetError if one may yet be good, and otherwise a DamageError that names all damage.
 */
export async function firstReadable<C, T>(
  candidates: Iterable<C>,
  read: (candidate: C) => Promise<T>,
): Promise<T> {
  const obstacles: TargetError[] = [], damages: FsError[] = [];
  for (const candidate of candidates) {
    try {
      return await read(candidate);
    } catch (e) {
      if (e instanceof TargetError) obstacles.push(e);
      else damages.push(unreadable(e));
    }
  }
  const messages = [...new Set(damages.map(({ message }) => message))];
  throw obstacleAmong(obstacles) ?? damageFrom(damages, messages.join("; ") || "no target has it");
}
