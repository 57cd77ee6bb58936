/** The short form of soak.ts. */

import { hostsTest } from "../helpers/hosts.ts";
import { soak, SOAK_HOSTS } from "./soak.ts";

hostsTest(
  "leaders are killed under load: nothing acknowledged is lost",
  SOAK_HOSTS,
  async (hosts) => {
    await soak(hosts, 2, 4_000, () => {});
  },
);
