/** Finds this host's archive agent for a volume, and its configuration, for `setup` and `status`. */

import { parse, TomlError } from "smol-toml";
import { connection, socketNamesOf } from "../../archive/host/sockets/socket_client.ts";
import { mountAt } from "../../fs/sys/mount_table.ts";
import { exists, realPath } from "../../fs/sys/paths.ts";
import { CONFIG_DIR, textOf } from "./definitions.ts";

export const AGENT_UNIT = "scoutfs-archive";

/** Whether the configuration file exists and names this mount point. Throws TomlError. */
export function namesMount(config: string, mountpoint: string): boolean {
  const { mount } = parse(textOf(config) ?? "");
  return typeof mount === "string" && realPath(mount).replace(/\/+$/, "") === realPath(mountpoint);
}

/** Returns the unit whose configuration names this mount point, or undefined if there is none. */
export function agentUnitOf(mountpoint: string): string | undefined {
  const files = exists(CONFIG_DIR) ? [...Deno.readDirSync(CONFIG_DIR)] : [];
  const name = files.flatMap(({ name }) => /^(.+)\.toml$/.exec(name)?.[1] ?? []).sort().find(
    (name) => {
      try {
        return namesMount(`${CONFIG_DIR}/${name}.toml`, mountpoint);
      } catch (e) {
        if (e instanceof TomlError) return false; // No agent can start with that file.
        throw e;
      }
    },
  );
  return name === "archive" ? AGENT_UNIT : name && `${AGENT_UNIT}@${name}`;
}

/** Whether an agent listens for the mount, wherever its configuration is. */
export async function agentRuns(mountpoint: string): Promise<boolean> {
  const mount = mountAt(realPath(mountpoint));
  const socket = mount && await connection(socketNamesOf(mount).questions);
  socket?.destroy();
  return Boolean(socket);
}

export const howToStart = (unit: string): string => `run \`systemctl enable --now ${unit}\``;
