/** The short form of soak.ts. */

import { hostsTest } from "../helpers/hosts.ts";
import { sampleOr } from "../helpers/long.ts";
import { soak, SOAK_HOSTS } from "./soak.ts";

hostsTest(
  "leaders are killed under load: nothing acknowledged is lost",
  SOAK_HOSTS,
  async (hosts) => {
    await soak(hosts, sampleOr(1, 2), 4_000, () => {});
  },
);
