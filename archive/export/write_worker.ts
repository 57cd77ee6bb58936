/** A thread of write_threads.ts. It answers each batch with what became of it. */

import { parentPort, workerData } from "node:worker_threads";
import { Directories } from "./destination.ts";
import { DirectoryHandle } from "./handles.ts";
import { writeSmallFiles } from "./small_file.ts";

// The main thread closes these.
const [root, staging] = (workerData as number[]).map((fd) => new DirectoryHandle(fd));

function write({ files, data }: { files: string; data: SharedArrayBuffer }) {
  using directories = new Directories(root);
  return writeSmallFiles({ staging, directories }, JSON.parse(files), new Uint8Array(data));
}

parentPort!.on("message", (batch) => parentPort!.postMessage(write(batch)));
