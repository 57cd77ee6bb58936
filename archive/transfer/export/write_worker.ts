/** A thread of run_writer.ts. It answers each run with what became of it. */

import { parentPort, workerData as stagingFd } from "node:worker_threads";
import { DirectoryHandle } from "./handles.ts";
import { writeSmallFiles } from "./small_file.ts";

/** The main thread closes it. */
const staging = new DirectoryHandle(stagingFd);

parentPort!.on("message", ({ files, data }: { files: string; data: SharedArrayBuffer }) => {
  parentPort!.postMessage(writeSmallFiles(staging, JSON.parse(files), new Uint8Array(data)));
});
