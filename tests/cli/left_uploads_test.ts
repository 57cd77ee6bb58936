/** `status` names the permission that a bucket's keys lack for removing unfinished uploads. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { FaultyS3, refusal } from "../helpers/faulty_s3.ts";
import { mountTest, run } from "../helpers/volume.ts";

const PROGRAM = new URL("../../scoutfs.ts", import.meta.url).pathname;
const ROW = /^ {2}uploads .*s3:ListBucketMultipartUploads/m;

mountTest("status notes keys that may not list uploads, and asks nothing for it", {}, async (v) => {
  await using server = new FaultyS3();
  let isRefused = false;
  server.fault = ({ op }) =>
    op === "uploads" && isRefused ? refusal(403, "AccessDenied") : undefined;
  await v.mount();
  const config = `${v.dir}/archive.toml`;
  Deno.writeTextFileSync(
    config,
    `mount = "${v.mnt}"
    spool = "${v.dir}/spool"
    settle = "0s"
    [target.cloud]
    s3 = "${server.endpoint}/vault"
    compress = "zstd"
    credentials_command = "echo KEYID:SECRET"`,
  );
  const archive = async (...words: string[]) => {
    const args = ["run", "-A", "--no-check", PROGRAM, "archive", "-c", config, ...words];
    const { code, out, err } = await run(Deno.execPath(), args, { env: v.env });
    assert.equal(code, 0, out + err);
    return out;
  };
  await archive("init");
  isRefused = true;
  Deno.writeFileSync(`${v.mnt}/large`, randomBytes(9 << 20));
  await archive("run", "--once");
  server.ops.length = 0;
  assert.match(await archive("status"), ROW);
  assert.ok(!server.ops.includes("uploads"));
  isRefused = false;
  await archive("init");
  assert.doesNotMatch(await archive("status"), ROW);
  isRefused = true;
  await archive("init");
  assert.match(await archive("status"), ROW);
});
