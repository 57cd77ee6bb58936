/**
 * Opens files and mounts through fs/live for commands. A command does one thing at a time, so it
 * uses blocking calls rather than threads.
 */

import { type LiveFile, openFile } from "../../fs/live/file.ts";
import { type LiveMount, openMount } from "../../fs/live/mount.ts";
import { O_RDONLY } from "../../fs/sys/c_values.ts";
import { printError } from "./output.ts";

const OPTIONS = { blocking: true, onHint: printError };

export const liveFile = (path: string, flags = O_RDONLY): Promise<LiveFile> =>
  openFile(path, { ...OPTIONS, flags });

export const liveMount = (path: string): Promise<LiveMount> => openMount(path, OPTIONS);
