/**
 * Keeps a current `View`. A *look* checks the targets for new restore points. It happens only on
 * demand, so that an idle mount sends no requests, and normally at most once per interval.
 *
 * Invariant: a look that fails or hangs leaves the last view in use.
 */

import type { ReadingEnv } from "../../base/env.ts";
import { DamageError, rethrowIfFatal, SpoolError, TargetError } from "../../base/errors.ts";
import type { CatalogIndex } from "../../stored/index/catalog_index.ts";
import { IndexError } from "../../base/database.ts";
import { KeptIndex, replay } from "../../stored/index/open.ts";
import type { Findings } from "../../stored/index/update.ts";
import { Inventory, type InventoryInput } from "../history/inventory.ts";
import type { RestoreEvent } from "../history/results.ts";
import { findSources, type Sources } from "../../stored/state/sources.ts";
import { Shared } from "./shared.ts";
import { PointNames, View } from "./view.ts";
import { EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";

/** The longest time that `refreshBriefly` waits for a check of the targets. */
const PATIENCE_MS = 2000;

interface ViewRefresh {
  readonly ended: Promise<void>;
  /** Resolves when the check of the targets has ended, or after `PATIENCE_MS`. */
  readonly awaited: Promise<void>;
}

export class Views implements Disposable {
  #view: Shared<View> | null = null;
  #look: ViewRefresh | null = null;
  #lookedAt = 0;
  /**
   * Damage that a reader has found in the index. The next check of the targets rebuilds the index.
   */
  #damage: IndexError | null = null;

  /** `env` holds the configuration under which the current view was created. */
  private constructor(public env: ReadingEnv, private readonly intervalMs: number) {}

  /** Creates the first view. That can take hours on a host that has no index yet. */
  static async open(env: ReadingEnv, intervalMs: number): Promise<Views> {
    const views = new Views(env, intervalMs), sources = await views.#findSources(env);
    const view = await views.#indexed(env, sources).catch((e: unknown) => {
      const kinds = [DamageError, TargetError, IndexError, SpoolError];
      if (!kinds.some((kind) => e instanceof kind)) throw e;
      env.monitor.log(`warning: ${(e as Error).message}: the whole catalog is read instead`);
      return views.#replayed(sources);
    });
    [views.#view, views.#lookedAt] = [new Shared(view), env.clock.monotonic()];
    return views;
  }

  /** The current view, which is valid only until the next `await`. Call `use` to keep it longer. */
  get current(): View {
    return this.#view!.value;
  }

  use<T>(work: (view: View) => Promise<T>): Promise<T> {
    return this.#view!.use(work);
  }

  /**
   * Checks the targets for new points, if a check is due. A failure raises an alert, and is not
   * thrown.
   */
  async refresh(): Promise<void> {
    await this.#dueLook()?.ended;
  }

  /** Works like `refresh`, but waits at most `PATIENCE_MS`, in case a target hangs. */
  async refreshBriefly(): Promise<void> {
    await this.#dueLook()?.awaited;
  }

  /**
   * Switches to another configuration, and builds a new view with it. If that fails, this throws
   * and keeps the old configuration and view.
   */
  async reconfigure(env: ReadingEnv): Promise<void> {
    while (this.#look !== null) await this.#look.ended;
    const renewing = this.#renew(env);
    // Hide a failure from the readers that wait for this refresh. They continue with the last view.
    this.#begin(renewing.catch(() => {}));
    await renewing;
  }

  /**
   * Starts a rebuild of the index, after a reader of `view` has found the index damaged. Does
   * nothing if a look is running, or if `view` is outdated or comes from a replay.
   */
  noteDamage(view: View, damage: IndexError): void {
    if (view !== this.current || !view.index.db.isKept || this.#look !== null) return;
    this.#damage = damage;
    this.#dueLook();
  }

  #dueLook(): ViewRefresh | null {
    const { clock, monitor, signal } = this.env;
    const isDue = this.#damage !== null ||
      clock.monotonic() - this.#lookedAt >= this.intervalMs;
    if (this.#look !== null || !isDue) return this.#look;
    return this.#begin(
      this.#renew(this.env).catch((e: unknown) => {
        if (signal.aborted) return;
        monitor.raise(
          "catalog",
          `new restore points cannot be shown: ${rethrowIfFatal(e).message}`,
        );
      }),
    );
  }

  #begin(look: Promise<void>): ViewRefresh {
    const { clock } = this.env;
    const ended = look.finally(() => [this.#look, this.#lookedAt] = [null, clock.monotonic()]);
    const late = clock.sleep(PATIENCE_MS).catch(() => {}); // Rejects only on stopping.
    return this.#look = { ended, awaited: Promise.race([ended, late]) };
  }

  async #renew(env: ReadingEnv): Promise<void> {
    const sources = await this.#findSources(env);
    if (sources.archive !== this.current.inventory.sources.archive) {
      throw new FsError(EINVAL, `target ${sources.usable[0].target.name} holds another archive`);
    }
    const view = await this.#indexed(env, sources);
    using _former = this.#view;
    [this.#view, this.env] = [new Shared(view), env];
    env.monitor.clear("catalog");
  }

  async #findSources(env: ReadingEnv): Promise<Sources> {
    const { monitor } = env, sources = await findSources(env);
    for (const { target, message } of sources.unusable) monitor.raise(`target ${target}`, message);
    for (const { target } of sources.usable) monitor.clear(`target ${target.name}`);
    return sources;
  }

  /**
   * Updates this host's index, and builds a view from it. The index is opened anew each time, since
   * another process may have replaced it.
   */
  async #indexed(env: ReadingEnv, sources: Sources): Promise<View> {
    using held = new DisposableStack();
    const kept = held.use(new KeptIndex(env, sources.archive));
    return await kept.repairing(async () => {
      const damage = this.#damage;
      this.#damage = null;
      if (kept.index.state.last === null) env.monitor.log("indexing the catalog");
      else if (damage !== null) throw damage;
      const findings = await kept.update(sources);
      try {
        return await this.#viewOf({ env, sources }, kept.index, findings, held);
      } finally {
        kept.index.db.endSnapshot();
      }
    });
  }

  /** Builds a view by replaying the readable part of a catalog that cannot be read whole. */
  async #replayed(sources: Sources): Promise<View> {
    using held = new DisposableStack();
    const { index, findings } = held.use(await replay(this.env, sources));
    const view = await this.#viewOf({ env: this.env, sources }, index, findings, held);
    const all = view.inventory.history.points.from();
    for (const [damage, [{ time }]] of Map.groupBy(all, ({ damage }) => damage)) {
      if (damage === null) continue;
      const from = new Date(time).toISOString();
      this.env.monitor.log(`warning: restore points from ${from} on are hidden: ${damage}`);
    }
    return view;
  }

  /**
   * Builds a view from an index. The resources in `held` move to the view, which disposes of them.
   */
  async #viewOf(
    { env, sources }: Pick<InventoryInput, "env" | "sources">,
    index: CatalogIndex,
    findings: Findings,
    held: DisposableStack,
  ) {
    const tell = ({ message }: RestoreEvent) => env.monitor.log(message);
    for (const { message } of findings.failures) env.monitor.log(`warning: ${message}`);
    using own = new DisposableStack();
    const inventory = own.use(
      new Inventory(index, findings, { env, sources, tell, mayThaw: false }),
    );
    await inventory.packs.open(sources.usable, env.targets.size);
    const { points } = inventory.history, known = this.#view?.value.points;
    const isKnown =
      [points.first, points.newest].every((point) =>
        point !== undefined && known?.byId.get(point.id)?.nr === point.nr
      ) && known!.byId.size === points.newest!.nr + 1 - points.first!.nr;
    // Hide a point that is damaged or builds on damage. A reader could not tell which files it lacks.
    const whole = Iterator.from(points.from()).filter(({ damage }) => damage === null);
    const names = isKnown ? known! : new PointNames(whole), all = held.move();
    all.use(own.move());
    return new View(index, inventory, names, all);
  }

  [Symbol.dispose](): void {
    this.#view?.[Symbol.dispose]();
  }
}
