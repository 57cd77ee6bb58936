/** The short form of archive_soak.ts. Silence would take an hour: locks must tell of each end. */

import { hostsTest } from "../helpers/hosts.ts";
import { soak, SOAK_HOSTS } from "./archive_soak.ts";

hostsTest(
  "the keeper's node and then its process die: every file reads right on every node",
  SOAK_HOSTS,
  (hosts) => soak(hosts, { kills: 2, everyMs: 0 }, () => {}),
);
