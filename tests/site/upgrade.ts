/** A site with the package of an older commit is upgraded under load, as upgrading.md says. */

import assert from "node:assert/strict";
import { Load } from "./load.ts";
import { withSite } from "./site.ts";
import { debianPackage } from "./systems.ts";

export async function upgrade(commit: string): Promise<void> {
  const deb = await debianPackage(commit), newer = await debianPackage();
  await withSite({ hosts: ["unit", "fstab", "nofail"], archive: true, deb }, async (site) => {
    Deno.copyFileSync(newer, `${site.dir}/shared/newer.deb`);
    const load = await Load.start(site);
    for (const host of site.hosts) {
      await load.goesOn();
      // The next host's agent, old or new, must stage what this one has released.
      const file = `/mnt/vol/${host.name}`;
      await host.sh(`echo ${host.name} >${file}; scoutfs archive release --wait ${file}
        systemctl stop load scoutfs-archive; scoutfs umount /mnt/vol
        dpkg -i /site/newer.deb
        ${host.nr === 1 ? "systemctl restart scoutfs@v" : "mount /mnt/vol"}
        systemctl start scoutfs-archive load`);
      assert.equal(await site.hosts[host.nr % 3].sh(`cat ${file}`), host.name);
      await site.each((each) => each.until("scoutfs status"));
      await load.check();
      console.log(`${host.name} is upgraded, and ${load.kept.length} files are whole`);
    }
    // Without a boot in between, the new order of the shutdown holds already.
    await load.goesOn();
    await site.each((host) => host.reboot());
    await site.each((host) => host.mounted());
    await load.finish();
    assert.deepEqual(site.fenced(), []);
    console.log(`ok: ${load.kept.length} files kept, nobody was fenced`);
  });
}
