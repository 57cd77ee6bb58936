/** Formats a pin, for `scoutfs archive pin`, `unpin` and `status`. */

import type { HostEnv } from "../../archive/host/env.ts";
import { shownPath } from "../../archive/host/paths.ts";
import type { ShownPin } from "../../archive/service/requests/pins.ts";
import { jsonText } from "../../format/text.ts";
import { localTime } from "./times.ts";

export const nameOf = (env: HostEnv, { ino, path }: Pick<ShownPin, "ino" | "path">): string =>
  path === null ? `inode ${ino}` : shownPath(env, path);

const endText = ({ until }: ShownPin): string =>
  until === null ? "for good" : `until ${localTime(until)}`;

export const pinJson = (env: HostEnv, pin: ShownPin) => (
  { ...pin, ...jsonText("path", nameOf(env, pin)) }
);

export const pinText = (env: HostEnv, pin: ShownPin): string =>
  `${nameOf(env, pin)} ${endText(pin)}`;
