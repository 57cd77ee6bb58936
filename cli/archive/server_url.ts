/** Checks the value of `--server`, to which the token will be sent. */

import { isLoopback } from "../../fs/sys/listen_address.ts";
import { UsageError } from "../terminal/command.ts";

export function urlOf(server: string): URL {
  const url = URL.parse(server);
  if (url === null || !/^https?:$/.test(url.protocol) || url.href !== `${url.origin}/`) {
    throw new UsageError("--server: give an address such as https://HOST:PORT");
  }
  if (url.protocol === "https:" || isLoopback(url.hostname.replace(/^\[|\]$/g, ""))) return url;
  throw new UsageError(`--server: the token would travel in the clear: use https://${url.host}`);
}
