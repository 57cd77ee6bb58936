/**
 * Decodes a client's greeting, and encodes the server's response to it (cluster §13), for term.ts.
 */

import { FormatError } from "../../format/bytes.ts";
import { ridText } from "../../format/mount_name.ts";
import {
  Greeting,
  GREETING_FLAG_FAREWELL,
  GREETING_FLAG_FILE_LOCKS,
  GREETING_FLAG_HEALTH,
  GREETING_FLAG_PAUSE,
  GREETING_FLAG_QUORUM,
  GREETING_FLAG_TRIM,
} from "../../format/wire.ts";
import type { ServerStore } from "../store/interface.ts";

type Volume = Pick<ServerStore, "fsid" | "fmtVers">;

/** A greeting request as plain values. */
export interface GreetingRequest {
  readonly rid: bigint;
  readonly serverTerm: number;
  readonly farewell: boolean;
  readonly quorum: boolean;
  readonly fileLocks: boolean;
  readonly pauses: boolean;
  readonly knowsHealth: boolean;
  /** The client's flags for our protocol extensions that the response must echo. */
  readonly additions: number;
}

/** Parses a greeting. Returns a string with the reason if it is invalid or for another volume. */
export function readGreeting(payload: Uint8Array, store: Volume): GreetingRequest | string {
  if (payload.length !== Greeting.SIZE) return `it has ${payload.length} bytes`;
  const g = Greeting.at(payload);
  try {
    const { fsid, fmtVers, rid, serverTerm, flags } = g;
    if (fsid !== store.fsid) return `it is for another volume, fsid ${ridText(fsid)}`;
    if (fmtVers !== store.fmtVers) return `format version ${fmtVers}, not ${store.fmtVers}`;
    if (rid === 0n || rid === 0xffff_ffff_ffff_ffffn) return `no mount has rid ${ridText(rid)}`;
    return {
      rid,
      serverTerm,
      farewell: (flags & GREETING_FLAG_FAREWELL) !== 0,
      quorum: (flags & GREETING_FLAG_QUORUM) !== 0,
      fileLocks: (flags & GREETING_FLAG_FILE_LOCKS) !== 0,
      pauses: (flags & GREETING_FLAG_PAUSE) !== 0,
      knowsHealth: (flags & GREETING_FLAG_HEALTH) !== 0,
      additions: flags & (GREETING_FLAG_FILE_LOCKS | GREETING_FLAG_TRIM),
    };
  } catch (e) {
    if (e instanceof FormatError) return e.message;
    throw e;
  }
}

export function greetingResponse(g: GreetingRequest, store: Volume, term: number): Uint8Array {
  const answer = Greeting.alloc();
  answer.fsid = store.fsid;
  answer.fmtVers = store.fmtVers;
  answer.serverTerm = term;
  answer.rid = g.rid;
  answer.flags = g.additions;
  return answer.bytes;
}
