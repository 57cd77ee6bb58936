/** Users who make requests on a model site. */

import assert from "node:assert/strict";
import { isOver, type SubmitOptions } from "../../../../archive/service/requests/api.ts";
import { VolumeRequests } from "../../../../archive/service/requests/volume_requests.ts";
import type { Rig } from "../../agent/rig.ts";

export const HOUR = 3_600_000, DAY = 24 * HOUR;

export async function userOf(rig: Rig, uid = 1000, gids = [uid]) {
  const requests = new VolumeRequests(await rig.archive(), { uid, gids }, "/mnt");
  return Object.assign(requests, {
    ask: async (paths: string[], options: SubmitOptions = {}) =>
      (await requests.submit(paths.map((path) => ({ path })), { recursive: true, ...options })).id,
    /** Until it is over. */
    async wait(id: string, mostMs = HOUR) {
      for (const began = rig.now;; await rig.sleep(1000)) {
        const status = await requests.status(id);
        if (isOver(status)) return status;
        assert.ok(rig.now - began < mostMs, `${JSON.stringify(status)}\n${rig.log.join("\n")}`);
      }
    },
    states: async (id: string) =>
      (await Array.fromAsync(requests.files(id)))
        .map(({ path, state, reason }) => `${path} ${state}${reason ? `: ${reason}` : ""}`),
  });
}

/** What is left of requests in the volume: names of records, and attributes of holds. */
export function traces({ disk }: Rig): string[] {
  const home = disk.lookup({ parent: 1, name: ".archive" })!;
  const folder = disk.lookup({ parent: home, name: "stage" });
  const holds = disk.nodes.values().flatMap(({ xattrs }) => xattrs.keys())
    .filter((name) => name.includes(".hold."));
  return [...folder === null ? [] : disk.get(folder).entries.keys(), ...holds];
}
