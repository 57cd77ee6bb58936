/** The short form of lock_soak.ts. */

import { hostsTest } from "../helpers/hosts.ts";
import { lockSoak } from "./lock_soak.ts";

hostsTest(
  "SQLite and a counter under flock lose nothing while leaders are killed",
  { count: 3 },
  (hosts) => lockSoak(hosts, 2, 1_000, () => {}),
);
