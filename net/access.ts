/** Which hosts a member listens to (mount option `allow_from`), as a server and in elections. */

import { contains, type Network } from "../fs/io/networks.ts";
import type { Slots } from "./quorum/blocks.ts";

export interface Access {
  /** None: every host. */
  readonly allowFrom?: readonly Network[];
  /** Members are always heard: a slip in the list must not split the quorum. */
  readonly slots: Slots;
}

export const isAllowed = ({ allowFrom = [], slots }: Access, addr: number): boolean =>
  allowFrom.length === 0 || allowFrom.some((network) => contains(network, addr)) ||
  slots.some((slot) => slot?.addr === addr);
