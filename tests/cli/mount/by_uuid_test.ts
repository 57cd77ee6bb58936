/** Finding the two devices of a volume by the UUID that they share. */

import assert from "node:assert/strict";
import { findDevices } from "../../../cli/mount/by_uuid.ts";
import { mountTest } from "../../helpers/volume.ts";

mountTest(
  "UUID= finds each device of a volume, and refuses to choose between copies",
  {},
  async (v) => {
    const [meta, data, copy] = [`${v.dir}/m`, `${v.dir}/d`, `${v.dir}/copy`];
    const made = await v.scoutfs("mkfs", "--size", "256M", meta, data);
    const uuid = /uuid: +(\S+)/.exec(made.out)![1]!, tag = `UUID=${uuid}`;
    const all = () => [v.meta, v.data, `${v.dir}/absent`, data, meta, copy];
    for (const spec of [tag, `UUID="${uuid.toUpperCase()}"`, data, meta]) {
      assert.deepEqual(findDevices(tag, spec, all), { meta, data }, spec);
    }
    assert.deepEqual(findDevices(meta, tag, all), { meta, data });
    assert.equal(findDevices("UUID=0", data, all).meta, "/dev/disk/by-uuid/0");
    await Deno.link(meta, copy);
    assert.throws(() => findDevices(tag, tag, all), /both \S+\/m and \S+\/copy have it/);
  },
);
