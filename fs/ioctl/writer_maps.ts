/** READ_WRITER_MAPS: which files are open for writing on any mount (format/writer_maps.ts). */

import { EINVAL } from "../../format/errno.ts";
import type { BatchReader } from "../../format/ioctl_batch.ts";
import { MAP_BYTES, mapOfGroup, type WriterMapId } from "../../format/writer_maps.ts";
import type { Fs } from "../engine/fs.ts";
import { errnoError } from "../io/errors.ts";
import { inLanes } from "../ops/lanes.ts";
import { receiveBatch } from "./batch.ts";
import type { IoctlReply, IoctlRequest } from "./request.ts";

function decode(input: BatchReader): WriterMapId {
  const id = mapOfGroup(input.u64());
  if (id === null) throw errnoError(EINVAL);
  return id;
}

export async function readWriterMaps(fs: Fs, rq: IoctlRequest): Promise<IoctlReply> {
  const { requests, out, reply } = await receiveBatch(fs, rq, decode);
  if (out.left < requests.length * MAP_BYTES) throw errnoError(EINVAL);
  out.skip(requests.length * MAP_BYTES);
  await inLanes(fs.clock, requests.length, async (i) => {
    const asked = fs.writers.ofAllMounts(requests[i]);
    out.buffer.set((await (rq.cancel?.unless(asked) ?? asked)).bits, i * MAP_BYTES);
  });
  return reply(requests.length);
}
