/** `scoutfs status` on a node of a simulated cluster. */

import { type Status, statusOf } from "../../cli/status/verdict.ts";
import { ridText } from "../../format/mount_name.ts";
import { takeCensus } from "../../net/census.ts";
import { askLeader } from "../../net/quorum/report.ts";
import { FSID, type SimNode } from "./sim_cluster.ts";

/** The world has to run meanwhile. */
export async function statusOn(node: SimNode): Promise<Status> {
  const { cluster: { meta, world }, addr, client } = node;
  const { leader } = takeCensus(meta, FSID, world.random);
  const told = leader && await askLeader(world.process(addr), addr, FSID, leader);
  const census = takeCensus(meta, FSID, world.random);
  return statusOf({
    mount: {
      name: "",
      fsid: "",
      rid: ridText(node.rid),
      mountpoint: "/mnt",
      phase: "mounted",
      serverTerm: client.state === "active" ? client.serverTerm : 0,
      watchedTerm: node.watchedTerm,
    },
    census,
    report: census.leader?.term === leader?.term ? told : null,
    leaderSilentSecs: null,
  });
}
