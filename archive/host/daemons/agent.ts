/**
 * The daemon behind `archive run`. It runs the agent, its socket and its metrics, and reloads the
 * configuration. When the mount goes away, the daemon waits for a new mount and continues.
 *
 * Invariants:
 * - While it waits, the daemon keeps nothing open in the old mount, so that mount can end.
 * - A setting that no longer fits (base/policy/flaws.ts) has an alert, and is tried again.
 */

import { lookup } from "node:dns/promises";
import { resolve } from "node:path";
import { runAgent } from "../../agent/run.ts";
import { inBackground } from "../../agent/background.ts";
import type { ArchiveVerdict } from "../../service/status/verdict.ts";
import { rethrowIfFatal } from "../../base/errors.ts";
import type { Monitor } from "../../base/monitor.ts";
import { inStep } from "../../base/pauses.ts";
import { FailureLog } from "../../transfer/nodes/failure_log.ts";
import { type Config, parseConfig } from "../../base/policy/config.ts";
import type { Flaw } from "../../base/policy/flaws.ts";
import { openArchive } from "../../stored/state/home.ts";
import { startLauncher } from "../../stored/targets/launcher.ts";
import { EIO } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { parseAddress } from "../../../fs/sys/listen_address.ts";
import { mountAt } from "../../../fs/sys/mount_table.ts";
import { realPath } from "../../../fs/sys/paths.ts";
import { pause } from "../../../fs/sys/pause.ts";
import { CopyInForce } from "../config_in_force.ts";
import { ConfigWatch, RETRY_MS } from "./config_watch.ts";
import { configBytes, openEnv } from "../env.ts";
import { blockingUsers, withUsers } from "../users.ts";
import { QuestionService } from "../sockets/question_server.ts";
import { canGoStale, Reloader, yieldingTo } from "./reload.ts";
import { RequestCalls } from "../sockets/request_server.ts";
import { socketNamesOf } from "../sockets/socket_client.ts";
import { SocketServer } from "../sockets/socket_server.ts";
import { systemClock } from "../clock.ts";

const MOUNT_POLL_MS = 500, UNMOUNT_POLL_MS = 1000;
/** How long the daemon waits at its end for the scrapes that are under way. */
const METRICS_STOP_MS = 1000;
/** The pause between two lookups of the users and the keeper, while all settings fit. */
const RECHECK_MS = 60_000;

export const failureLogOf = (monitor: Monitor): FailureLog =>
  new FailureLog(monitor, Date.now, { host: Deno.hostname(), pid: Deno.pid });

function whenUnmounted(path: string, device: string | undefined, act: () => void): Disposable {
  let timer: ReturnType<typeof setTimeout> | undefined, table = "";
  const check = () => {
    // Parse the mount table only if its text has changed: parsing costs several times more than
    // reading.
    const before = table;
    table = Deno.readTextFileSync("/proc/self/mountinfo");
    if (table !== before && mountAt(path)?.device !== device) return act();
    timer = setTimeout(check, inStep(Date.now(), UNMOUNT_POLL_MS));
  };
  check();
  return { [Symbol.dispose]: () => clearTimeout(timer) };
}

export class AgentDaemon implements AsyncDisposable {
  isKeeper = false;
  verdict: ArchiveVerdict | null = null;
  /** The configuration in use, without the flaws that only the mount reveals. */
  config: Config;
  /** The contents of the file from which `config` was parsed. */
  #bytes: Uint8Array;
  readonly #path: string;
  readonly #copy: CopyInForce;
  readonly #watch: ConfigWatch;
  #metrics: { stop(): Promise<void> } | null = null;
  #metricsFlaw: Flaw | null = null;
  /** The subjects of the alerts about flaws. */
  #shownFlaws = new Set<string>();
  #recheckedAt = performance.now();
  /** `Reloader.yieldsTo`, which must outlast a mount. */
  #yieldsTo: string | null = null;
  readonly #failures: FailureLog;
  #hasRun = false;

  constructor(
    path: string,
    readonly monitor: Monitor,
    private readonly stageOnly: boolean,
    private readonly stop: AbortSignal,
  ) {
    startLauncher();
    this.#failures = failureLogOf(monitor);
    this.#bytes = configBytes(path);
    this.config = parseConfig(path, this.#bytes, blockingUsers());
    // Do not resolve symbolic links, because a link may later be pointed at another file.
    this.#path = resolve(path);
    this.#copy = new CopyInForce(path);
    this.#watch = new ConfigWatch(this.#path, this.#bytes, this.monitor);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#watch[Symbol.dispose]();
    this.#copy[Symbol.dispose]();
    // Free the port for the next agent now. A target that hangs can delay our exit without limit.
    await Promise.race([this.#metrics?.stop(), pause(METRICS_STOP_MS)]);
  }

  /**
   * Serves the mount until `stop` aborts. An error at the first start is thrown, since somebody is
   * there to read it. Later, the daemon survives the loss of the mount and waits for a new one.
   */
  async run(): Promise<void> {
    const { config, monitor, stop } = this, clock = systemClock(stop);
    await this.#tryListening();
    while (!stop.aborted) {
      await this.#serveMount().catch((e: unknown) => {
        while (e instanceof SuppressedError) e = e.suppressed;
        if (stop.aborted) return;
        if (!this.#hasRun || !(e instanceof FsError || e instanceof Unmounted)) throw e;
        monitor.since.oldestWaiter = null;
        monitor.raise("mount", `waiting for ${config.mount} to be mounted again: ${e.message}`);
      });
      // Ignore a rejection of the sleep. It means that `stop` has aborted, which ends the loop.
      await clock.sleep(MOUNT_POLL_MS).catch(() => {});
    }
  }

  async #serveMount(): Promise<never> {
    const { config, monitor, stageOnly } = this, ending = new AbortController();
    const signal = AbortSignal.any([this.stop, ending.signal]);
    await using env = await openEnv(yieldingTo(this.#yieldsTo, config), monitor, { signal });
    // Watch the mount table. After `umount -l` all our calls still work, and we would keep the
    // volume mounted for ever.
    const path = realPath(config.mount), mount = mountAt(path), device = mount?.device;
    using _watch = whenUnmounted(
      path,
      device,
      () => ending.abort(new Unmounted("it was unmounted")),
    );
    const archive = await openArchive(env);
    this.#hasRun = true;
    monitor.clear("mount");
    monitor.dropAll();
    await using reloader = new Reloader(env, archive);
    await reloader.yieldIfDue();
    const reloadable = { ...archive, ...reloader.inForce(), inForce: reloader.inForce };
    using questions = new QuestionService(
      this.#forQuestions(),
      archive.id,
      monitor,
      () => reloader.inForce().targets,
    );
    const requests = new RequestCalls(inBackground(reloadable), path);
    await using socket = mount && new SocketServer(socketNamesOf(mount), {
      questions: (caller, sent) => questions.answer(caller, sent),
      requests: (caller, sent) => requests.answer(caller, sent),
      warn: (e) => monitor.log(`warning: a user cannot reach the agent: ${e.message}`),
    });
    // Open the socket before logging "serving", since whoever reads that line may ask at once.
    await socket?.opened;
    const reloading = this.#watch.run(env.clock, async (bytes, isAsked) => {
      const next = await withUsers((users) => parseConfig(this.#path, bytes, users));
      await reloader.take(next, isAsked, () => this.#moveMetrics(next.metrics));
      [this.config, this.#bytes] = [next, bytes];
      questions.config = this.#forQuestions();
    }, () => this.#followFlaws(reloader)).catch((e: unknown) => ending.abort(e));
    monitor.log(`serving ${config.mount}${stageOnly ? ", staging only" : ""}`);
    this.#showFlaws(reloader);
    const onKeeping = (isKeeper: boolean) => void (this.isKeeper = isKeeper);
    const onVerdict = (verdict: ArchiveVerdict | null) => void (this.verdict = verdict);
    return await runAgent(reloadable, {
      host: Deno.hostname(),
      pid: Deno.pid,
      stageOnly,
      onKeeping,
      onVerdict,
      failures: this.#failures,
      wantsVerdict: () => this.#metrics !== null,
    }).finally(() => {
      ending.abort();
      return reloading;
    });
  }

  /** Looks again at what the configuration names, if that is due. */
  async #followFlaws(reloader: Reloader): Promise<void> {
    const pauseMs = this.#shownFlaws.size > 0 ? RETRY_MS : RECHECK_MS;
    if (performance.now() >= this.#recheckedAt + pauseMs) {
      if (this.#metricsFlaw !== null) await this.#tryListening();
      if (canGoStale(reloader.config)) {
        this.config = await withUsers((users) => parseConfig(this.#path, this.#bytes, users));
        // Only the mount can fail here. The jobs report that, and the next round tries again.
        await reloader.refresh(this.config).catch(rethrowIfFatal);
      }
      this.#recheckedAt = performance.now();
    }
    this.#showFlaws(reloader);
  }

  /** Call this often, because an agent that stops being keeper drops all alerts. */
  #showFlaws({ config: { policy }, yieldsTo }: Reloader): void {
    this.#yieldsTo = yieldsTo;
    const flaws = [...policy.flaws ?? [], ...this.#metricsFlaw ? [this.#metricsFlaw] : []];
    const alerts = new Map(
      flaws.map(({ kind, name, message }) => [`setting ${kind}${name ? ` ${name}` : ""}`, message]),
    );
    for (const subject of this.#shownFlaws) if (!alerts.has(subject)) this.monitor.clear(subject);
    for (const [subject, message] of alerts) this.monitor.raise(subject, message);
    this.#shownFlaws = new Set(alerts.keys());
  }

  /**
   * Rewrites this agent's copy of the configuration. The processes that answer users' questions
   * read that copy. Returns the configuration with the path of that copy, or of the original if the
   * copy cannot be written.
   */
  #forQuestions(): Config & { readonly path: string } {
    try {
      this.#copy.write(this.#bytes);
      return { ...this.config, path: this.#copy.path };
    } catch (e) {
      this.monitor.log(`warning: ${rethrowIfFatal(e).message}`);
      return { ...this.config, path: this.#path };
    }
  }

  async #listenAt(address: string | null): Promise<void> {
    await this.#metrics?.stop();
    this.#metrics = this.#metricsFlaw = null;
    if (address === null) return;
    // Listening would look the host up too, but blocks the process while a name server is down.
    await lookup(parseAddress(address).hostname).catch(() => {
      throw new FsError(EIO, `metrics=${address}: cannot listen: the host's name has no address`);
    });
    const { serveMetrics } = await import("./metrics.ts");
    this.#metrics = { stop: serveMetrics(address, this) };
  }

  async #tryListening(): Promise<void> {
    await this.#listenAt(this.config.metrics).catch((e: unknown) => {
      this.#metricsFlaw = { kind: "metrics", message: rethrowIfFatal(e).message };
    });
  }

  /**
   * Moves the metrics to `address`. The old address is closed first, since the new one may have the
   * same port.
   */
  async #moveMetrics(address: string | null): Promise<void> {
    if (address === this.config.metrics) return;
    await this.#listenAt(address).catch(async (e: unknown) => {
      await this.#tryListening();
      throw e;
    });
  }
}

/**
 * Ends the agent's work when the volume is unmounted. It is deliberately not an `FsError`, because
 * the agent's jobs would catch that and continue.
 */
class Unmounted extends Error {}
