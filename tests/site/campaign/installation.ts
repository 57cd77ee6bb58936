/** Takes a new site into production: the users' accounts, Samba and the archive, as the manual says. */

import { bash } from "../systems.ts";
import { ADD_LEAVER } from "./changing_world.ts";
import { USERS } from "./project.ts";
import type { World } from "./world.ts";

const SAMBA = `[global]
load printers = no
[vol]
path = /mnt/vol
read only = no
oplocks = no
map archive = no
create mask = 0644
`;

const homes = (root: string): string =>
  Object.entries(USERS).map(([user, id]) => `install -d -o ${id} -g ${id} ${root}/home/${user}`)
    .join("\n");

export async function install({ site, shared, targets, configuration }: World): Promise<void> {
  const [first] = site.hosts;
  await bash(`mkdir ${shared}/campaign; cp tests/site/campaign/*.{sh,py} ${shared}/campaign
    install -m 600 ${targets.server.credentials} ${shared}/s3.key
    ${homes(`${shared}/twin`)}`);
  await first.sh(`age-keygen -o /site/archive.key; ${homes("/mnt/vol")}`);
  await site.each(async (host) => {
    Deno.writeTextFileSync(`${host.root}/etc/samba/smb.conf`, SAMBA);
    for (const [user, id] of Object.entries(USERS)) {
      await host.sh(`groupadd -g ${id} ${user}; id ${user} || useradd -u ${id} -g ${id} ${user}
        printf 'secret\\nsecret\\n' | smbpasswd -sa ${user}`);
    }
    await host.sh(`${ADD_LEAVER}; cp -p /site/{s3,archive}.key /etc/scoutfs`);
  });
  configuration.write();
  await first.sh("scoutfs archive init");
  await site.each((host) => host.sh("systemctl enable --now scoutfs-archive smbd"));
}
