/** The short form of soak.ts. */

import { hostsTest } from "../helpers/hosts.ts";
import { soak } from "./soak.ts";

hostsTest(
  "leaders are killed under load: nothing acknowledged is lost",
  { count: 3 },
  async (hosts) => {
    await soak(hosts, 2, 4_000, () => {});
  },
);
