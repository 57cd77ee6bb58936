/** A user is told what root is told of her files, and nothing of those that she cannot read. */

import assert from "node:assert/strict";
import { answer } from "../../../../archive/service/query/answer.ts";
import { Rig } from "../../agent/rig.ts";

Deno.test("a user learns the safety of the files that she may read", async () => {
  const rig = await Rig.make(), { disk } = rig;
  const paths = ["lost", "secret", "closed/f", "closed/linked"];
  const inos = paths.map((path) => rig.file(path).ino);
  disk.link(inos[3], disk.at("link"));
  disk.edit(inos[1]).mode &= ~0o77;
  disk.edit(disk.tree().get("closed")!.ino).mode &= ~0o77;
  await rig.release({ wait: true });
  inos.push(rig.file("new").ino, (await rig.archive()).home.stateIno, 99_999);
  const told = async () => {
    const lines: string[] = [], question = { kind: "safety", path: "", inos } as const;
    await answer(await rig.archive(), { uid: 4321, gids: [] }, question, (reply) => {
      if ("safety" in reply) lines.push(`${inos.indexOf(reply.ino)} ${reply.safety}`);
    });
    return lines.sort();
  };
  assert.deepEqual(await told(), ["0 safe", "3 safe", "4 short"]);
  rig.places.a.objects.delete(rig.places.a.packs()[0]);
  await rig.verify();
  assert.deepEqual(await told(), ["0 lost", "3 lost", "4 short"]);
});
