/**
 * Creates a directory, S3 or tape target from its settings, and adds compression and encryption if
 * they are configured. Opening a target does no I/O, so it cannot fail.
 */

import { basename } from "node:path";
import { ENOENT } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { loadSmallFile } from "../../../fs/sys/small_file.ts";
import type { ArchiveEnv } from "../../base/env.ts";
import type { TargetSettings } from "../../base/policy/config.ts";
import {
  bucketAddress,
  isCold,
  type S3Settings,
  type TapeSettings,
} from "../../base/policy/schema.ts";
import type { Liveness } from "../../base/liveness.ts";
import { DirectoryTarget } from "./directory.ts";
import { errnoOfCall, reasonOfCall } from "./disk_file.ts";
import { EncodedTarget } from "./encoding/target.ts";
import { inThreads } from "./hashing/hashers.ts";
import type { S3Target } from "./s3/bucket.ts";
import type { S3Env } from "./s3/connection.ts";
import { isCleaningCartridge } from "./tape/hardware.ts";
import { systemHost } from "./tape/host.ts";
import { TapeTarget } from "./tape/target.ts";
import type { RemovableTarget, TargetServer } from "../../base/target.ts";

interface TargetEnv extends Pick<ArchiveEnv, "clock" | "monitor" | "random" | "spool"> {
  /** This host's runtime directory, which holds the lock files of tape devices. */
  readonly runtimeDir: string;
  /** The number of directory targets in the configuration. */
  readonly directories?: number;
  /**
   * The functions that start a probe of each open target. When one target's probe is late, all are
   * probed, so that a command does not wait for one silent target after another.
   */
  readonly probes?: Set<() => void>;
}

export function openTarget(
  name: string,
  settings: TargetSettings,
  env: TargetEnv,
): RemovableTarget {
  const target = openEncoded(name, settings, env);
  target.locations = () => locationsOf(settings);
  const { encrypt } = settings;
  if (encrypt !== undefined) target.keyFile = () => keyFileAt(encrypt);
  if (!("s3" in settings) || settings.ignore_writes === undefined) return target;
  const unfiltered = openEncoded(name, { ...settings, ignore_writes: undefined }, env);
  const both = new DisposableStack();
  both.use(unfiltered);
  both.defer(target[Symbol.dispose].bind(target));
  return Object.assign(target, { unfiltered, [Symbol.dispose]: () => both.dispose() });
}

async function keyFileAt(path: string) {
  try {
    return { name: basename(await Deno.realPath(path)), bytes: await loadSmallFile(path) };
  } catch (e) {
    if (errnoOfCall(e) === ENOENT) return null;
    throw new FsError(errnoOfCall(e), `${path}: ${reasonOfCall(e)}`);
  }
}

async function locationsOf(settings: TargetSettings): Promise<string[]> {
  const paths = settings.encrypt === undefined ? [] : [settings.encrypt];
  if ("directory" in settings) paths.push(settings.directory);
  const real = await Promise.all(paths.map((path) => Deno.realPath(path).catch(() => path)));
  return "s3" in settings ? [...real, bucketAddress(settings).url] : real;
}

function openEncoded(
  name: string,
  settings: TargetSettings,
  env: TargetEnv,
): RemovableTarget {
  const target = openPlain(name, settings, env);
  const { server } = target, notesSizes = !("directory" in settings);
  if (server !== undefined) env.probes?.add(server.probe);
  if (settings.encrypt === undefined && settings.compress === undefined) return target;
  return Object.assign(new EncodedTarget(target, settings, { ...env, notesSizes }), { server });
}

function openPlain(name: string, settings: TargetSettings, env: TargetEnv): RemovableTarget {
  if ("drives" in settings) return openTapes(name, settings, env);
  const onLateProbe = () => env.probes?.forEach((probe) => probe());
  if ("s3" in settings) return lazyS3(name, settings, { ...env, onLateProbe });
  const target = new DirectoryTarget(name, settings.directory, { ...env, onLateProbe });
  const server: TargetServer = {
    isSilent: () => target.liveness.refusal() !== null,
    probe: () => target.liveness.probe(),
    presumeSilent: () => target.liveness.presumeSilent(),
  };
  return Object.assign(target, { server });
}

export const openTapes = (name: string, settings: TapeSettings, env: TargetEnv): TapeTarget =>
  new TapeTarget({
    ...env,
    name,
    hashers: inThreads,
    host: systemHost(settings, env.runtimeDir),
    owns: (barcode) =>
      !isCleaningCartridge(barcode) && settings.barcodes.some((pattern) => pattern.test(barcode)),
    saveEveryMs: settings.save_every,
    writeDrives: settings.write_drives ?? settings.drives.length,
  });

/**
 * Returns an S3 target that loads the SDK on first use, since loading the SDK can take longer than
 * the rest of a command.
 */
function lazyS3(name: string, settings: S3Settings, env: TargetEnv & S3Env): RemovableTarget {
  const { lock_for: lockMs } = settings;
  let target: S3Target | undefined, isDisposed = false;
  const loaded = async (): Promise<S3Target & RemovableTarget> => {
    const Bucket = lockMs === undefined
      ? (await import("./s3/bucket.ts")).S3Target
      : (await import("./s3/locked_bucket.ts")).LockedS3Target;
    return target ??= new Bucket(name, settings, env);
  };
  const withLiveness = (use: (liveness: Liveness) => void) =>
    void loaded().then(({ connection }) => isDisposed || use(connection.liveness));
  return {
    name,
    server: {
      isSilent: () => Boolean(target?.connection.liveness.refusal()),
      probe: () => withLiveness((liveness) => liveness.probe()),
      presumeSilent: () => withLiveness((liveness) => liveness.presumeSilent()),
      // A pack that cannot be read back would be stored in vain.
      storeRefusal: () =>
        target?.connection.uploads.refusal() ?? target?.connection.downloads.refusal() ?? null,
    },
    isCold: isCold(settings),
    readCost: isCold(settings) ? "thaw" : "request",
    locks: lockMs === undefined ? undefined : {
      lockMs,
      lockedUntil: async (key) => (await loaded()).locks!.lockedUntil(key),
      async *objects(prefix, after) {
        yield* (await loaded()).locks!.objects(prefix, after);
      },
    },
    prepare: async () => (await loaded()).prepare(),
    takeSweepRefusal: () => target?.takeSweepRefusal(),
    store: async (key, source) => (await loaded()).store(key, source),
    sizeOf: async (key) => (await loaded()).sizeOf(key),
    async *read(key, options) {
      yield* (await loaded()).read(key, options);
    },
    thaw: async (key) => (await loaded()).thaw(key),
    async *list(prefix, after) {
      yield* (await loaded()).list(prefix, after);
    },
    remove: async (key) => (await loaded()).remove(key),
    [Symbol.dispose]() {
      isDisposed = true;
      target?.[Symbol.dispose]();
    },
  };
}
