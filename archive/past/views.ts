/**
 * Keeps a current `View`. It looks at the targets only when it is asked to, so that an idle mount sends
 * no requests, and at most once in an interval.
 *
 * Invariant: a look that fails or hangs leaves the last view in use.
 */

import type { ReadingEnv } from "../base/env.ts";
import { DamageError, SpoolError, survivable, TargetError } from "../base/errors.ts";
import type { CatalogIndex } from "../index/catalog_index.ts";
import { IndexError } from "../base/database.ts";
import { KeptIndex, replay } from "../index/open.ts";
import type { Findings } from "../index/update.ts";
import { Inventory } from "../restore/inventory.ts";
import type { RestoreEvent } from "../restore/results.ts";
import { findSources, type Sources } from "../state/sources.ts";
import { Shared } from "./shared.ts";
import { PointNames, View } from "./view.ts";

/** A listing waits so long for a look, and then does with the last one. */
const PATIENCE_MS = 2000;

interface Look {
  readonly ended: Promise<void>;
  /** Resolves when the look has ended, or has taken too long. */
  readonly awaited: Promise<void>;
}

export class Views implements Disposable {
  #view: Shared<View> | null = null;
  #look: Look | null = null;
  #lookedAt = 0;
  /** What a reader of the index has met. */
  #damage: IndexError | null = null;

  private constructor(private readonly env: ReadingEnv, private readonly intervalMs: number) {}

  /** The first look can take hours on a host that has no index. */
  static async open(env: ReadingEnv, intervalMs: number): Promise<Views> {
    const views = new Views(env, intervalMs), sources = await views.#findSources();
    const view = await views.#indexed(sources).catch((e: unknown) => {
      const kinds = [DamageError, TargetError, IndexError, SpoolError];
      if (!kinds.some((kind) => e instanceof kind)) throw e;
      env.monitor.log(`warning: ${(e as Error).message}: the whole catalog is read instead`);
      return views.#replayed(sources);
    });
    [views.#view, views.#lookedAt] = [new Shared(view), env.clock.now()];
    return views;
  }

  /** Good until anything is awaited. */
  get current(): View {
    return this.#view!.value;
  }

  use<T>(work: (view: View) => Promise<T>): Promise<T> {
    return this.#view!.use(work);
  }

  /** Looks at the targets if that is due. It never fails. */
  async refresh(): Promise<void> {
    await this.#dueLook()?.ended;
  }

  /** As `refresh`, but a target that hangs does not keep the caller. */
  async refreshBriefly(): Promise<void> {
    await this.#dueLook()?.awaited;
  }

  /** Has the index built anew. */
  noteDamage(view: View, damage: IndexError): void {
    if (view !== this.current || !view.index.db.isKept || this.#look !== null) return;
    this.#damage = damage;
    this.#dueLook();
  }

  #dueLook(): Look | null {
    const { clock, monitor, signal } = this.env;
    const isDue = this.#damage !== null ||
      Math.abs(clock.now() - this.#lookedAt) >= this.intervalMs;
    if (this.#look !== null || !isDue) return this.#look;
    const ended = this.#renew().then(() => monitor.clear("catalog"), (e: unknown) => {
      if (signal.aborted) return;
      monitor.raise("catalog", `new restore points cannot be shown: ${survivable(e).message}`);
    }).finally(() => [this.#look, this.#lookedAt] = [null, clock.now()]);
    const late = clock.sleep(PATIENCE_MS).catch(() => {}); // Only stopping rejects.
    return this.#look = { ended, awaited: Promise.race([ended, late]) };
  }

  async #renew(): Promise<void> {
    const view = await this.#indexed(await this.#findSources());
    using _former = this.#view;
    this.#view = new Shared(view);
  }

  async #findSources(): Promise<Sources> {
    const { monitor } = this.env, sources = await findSources(this.env);
    for (const { target, message } of sources.unusable) monitor.raise(`target ${target}`, message);
    for (const { target } of sources.usable) monitor.clear(`target ${target.name}`);
    return sources;
  }

  /** Opens the index anew, since another process may have replaced it. */
  async #indexed(sources: Sources): Promise<View> {
    using held = new DisposableStack();
    const kept = held.use(new KeptIndex(this.env, sources.archive));
    return await kept.repairing(async () => {
      const damage = this.#damage;
      this.#damage = null;
      if (kept.index.state.last === null) this.env.monitor.log("indexing the catalog");
      else if (damage !== null) throw damage;
      const findings = await kept.update(sources);
      try {
        return await this.#viewOf(kept.index, findings, sources, held);
      } finally {
        kept.index.db.endSnapshot();
      }
    });
  }

  /** Of what is left of a catalog that cannot be read whole. */
  async #replayed(sources: Sources): Promise<View> {
    using held = new DisposableStack();
    const { index, findings } = held.use(await replay(this.env, sources));
    const view = await this.#viewOf(index, findings, sources, held);
    const damaged = view.points.byName.values().filter(({ damage }) => damage !== null);
    for (const [damage, [{ name }]] of Map.groupBy(damaged, ({ damage }) => damage)) {
      this.env.monitor.log(`warning: from ${name} on, files may be missing or old: ${damage}`);
    }
    return view;
  }

  /** The view takes over `held`. */
  async #viewOf(index: CatalogIndex, findings: Findings, sources: Sources, held: DisposableStack) {
    const { env } = this, tell = ({ message }: RestoreEvent) => env.monitor.log(message);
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
    const names = isKnown ? known! : new PointNames(points.from()), all = held.move();
    all.use(own.move());
    return new View(index, inventory, names, all);
  }

  [Symbol.dispose](): void {
    this.#view?.[Symbol.dispose]();
  }
}
