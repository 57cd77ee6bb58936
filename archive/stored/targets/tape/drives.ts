/**
 * Schedules the tape drives among the readers and writers of all processes on the host. A caller
 * gets a *lease*, which is the exclusive use of a drive with the requested cartridge loaded. A
 * *turn* is a series of leases for one cartridge and one purpose. If other requests are waiting, a
 * turn ends when it becomes idle or has used up its time.
 *
 * Invariants:
 * - A drive is open only while its lock is held, and only one lease at a time moves its tape.
 * - Requests that wait for a drive get it in the order of their arrival. But a request can go first
 *   if it joins the drive's current turn, or finishes earlier work (`continues`).
 * - If a requested cartridge is in a drive that must not be used, the cartridge is unloaded and
 *   moved to another drive.
 */

import type { DriveState, Tapes } from "../../../base/media.ts";
import {
  DeviceError,
  isGone,
  msSince,
  POLL_MS,
  type TapeEnv,
  TapeError,
  turnstileOf,
} from "./hardware.ts";
import type { Loader } from "./loader.ts";
import { outOfService, type SetAside } from "./set_aside.ts";
import type { Tape } from "./tape.ts";
import type { TapeAlerts } from "./tape_alert.ts";

const MINUTE_MS = 60_000;
/**
 * How long one cartridge may keep a drive while other requests wait. This limits how long copying
 * to one cartridge can delay a waiting reader. Turns are long, because changing cartridges takes
 * minutes.
 */
const TURN_MS = 5 * MINUTE_MS,
  /** The length of a turn in which a request has the purpose `recall`. */
  RECALL_TURN_MS = 60 * MINUTE_MS;
/** A turn counts as idle when no new lease has followed the last one for this long. */
const LINGER_MS = 3000;
/**
 * An idle drive stays open for this long, unless another process wants it. Reopening a drive is
 * slow, because the tape must be rewound to read its label.
 */
const KEEP_MS = 5 * MINUTE_MS;

export interface DriveRequest {
  readonly barcode: string;
  /**
   * Why the cartridge is needed. `recall` also reads, but may keep the drive for longer than
   * `read`. `unload` is used only within this file.
   */
  readonly purpose: "read" | "recall" | "write" | "label" | "unload";
  /**
   * True if the request finishes the work of the previous lease. It then goes first in the queue,
   * and may use the drive even if the cartridge's turn has run out.
   */
  readonly continues?: boolean;
  /** The only drive that may serve the request. The cartridge must not be in another drive. */
  readonly drive?: number;
  /** The drives not to use, because they have already failed at this work. */
  readonly avoided?: ReadonlySet<number>;
  /**
   * If set, the request takes no drive away from other work, and throws `NoSpareDrive` instead of
   * waiting.
   */
  readonly isOptional?: boolean;
}

export class NoSpareDrive extends TapeError {}

/**
 * A drive has failed to load or unload a cartridge. `isStuck` means that the wanted cartridge is in
 * this drive, and cannot be unloaded for use in another.
 */
export class LoadFailure extends DeviceError {
  constructor(
    { scope, message, errno }: DeviceError,
    readonly drive: number,
    readonly isStuck = false,
  ) {
    super(scope, message, errno);
  }
}

export interface Lease extends Disposable {
  /** The drive's index in the setting `drives`. */
  readonly drive: number;
  readonly tape: Tape;
  /** How long the drive had been idle before this lease. */
  readonly idleMs: number;
  /** Reads the drive's TapeAlert flags and acts on them. */
  checkAlerts(): Promise<void>;
  /** Ends the turn and closes the drive. The next lease opens it again. */
  close(): Promise<void>;
  /** Takes the cartridge out of the drive. */
  unload(): Promise<void>;
}

interface Turn {
  readonly barcode: string;
  readonly purpose: DriveRequest["purpose"];
  since: number;
  lengthMs: number;
}

function unlock(lock: Disposable | null): null {
  lock?.[Symbol.dispose]();
  return null;
}

/** This process's state for one drive. */
class DriveHandle {
  lock: Disposable | null = null;
  /** A second lock, which we hold while we wait for the drive's lock (see `turnstileOf`). */
  turnstile: Disposable | null = null;
  turn: Turn | null = null;
  mounted: { readonly barcode: string; readonly tape: Tape } | null = null;
  /**
   * True if `lock` is a substitute for the drive's real lock. The real lock's name comes from the
   * device's number, so it is unknown if the device has disappeared. The substitute is held only
   * while the robot unloads the drive.
   */
  hasStandInLock = false;
  isBusy = false;
  usedAt = 0;
  /** The bytes that this process read and wrote in this drive, up to the drive's last close. */
  earlierBytes = 0;

  constructor(readonly nr: number) {}
}

interface QueuedDriveRequest {
  readonly request: DriveRequest;
  /** The drive that held the cartridge when the request began to wait. */
  readonly at: number | null;
  readonly granted: PromiseWithResolvers<DriveHandle>;
  /**
   * When to log that the request is waiting for other processes' drives. Null once that has been
   * logged.
   */
  tellAt: number | null;
}

export class Drives implements Disposable {
  readonly #handles: DriveHandle[];
  #waiting: QueuedDriveRequest[] = [];
  #isWatching = false;
  /** Set when the scheduler has stopped. All requests then fail with `reason`. */
  #end: { reason: unknown } | null = null;

  constructor(
    private readonly env: TapeEnv,
    private readonly loader: Loader,
    private readonly alerts: TapeAlerts,
    private readonly aside: SetAside,
  ) {
    this.#handles = env.host.drives.map((_, nr) => new DriveHandle(nr));
  }

  /** The cartridges that this process has in drives for writing. */
  writing(): string[] {
    return this.#handles.flatMap(({ turn }) => turn?.purpose === "write" ? turn.barcode : []);
  }

  /** Whether this process has the cartridge in a drive. */
  has(barcode: string): boolean {
    return this.#handles.some(({ mounted }) => mounted?.barcode === barcode);
  }

  state(): ReturnType<Tapes["state"]> {
    const drives = this.#handles.map((handle): DriveState => ({
      path: this.env.host.drives[handle.nr].path,
      state: this.#stateOf(handle),
      cartridge: (handle.turn ?? handle.mounted)?.barcode ?? null,
      bytes: handle.earlierBytes + (handle.mounted?.tape.movedBytes ?? 0),
    }));
    return {
      drives,
      waiting: [...new Set(this.#waiting.flatMap(({ request }) => request.barcode || []))],
    };
  }

  #stateOf({ lock, turn, mounted, isBusy, usedAt }: DriveHandle): DriveState["state"] {
    if (lock === null) return "unused";
    if (turn === null || (!isBusy && msSince(this.env.clock, usedAt) >= LINGER_MS)) return "idle";
    if (mounted?.barcode !== turn.barcode) return "loading";
    return turn.purpose === "read" ? "reading" : "writing";
  }

  async lease(request: DriveRequest): Promise<Lease> {
    for (;;) {
      const handle = await this.#wait(request), isInTheWay = handle.turn!.purpose === "unload";
      using granted = new DisposableStack();
      granted.defer(() => this.#giveBack(handle));
      const tape = await (isInTheWay ? this.#unload(handle) : this.#mount(handle, request))
        .catch((e: unknown) => {
          const isOfDrive = e instanceof DeviceError && e.scope !== "cartridge";
          throw isOfDrive ? new LoadFailure(e, handle.nr, isInTheWay) : e;
        });
      if (!tape) continue;
      const held = granted.move();
      return {
        tape,
        drive: handle.nr,
        idleMs: msSince(this.env.clock, handle.usedAt),
        close: () => this.#endTurn(handle),
        unload: () => this.#unload(handle),
        checkAlerts: () => this.#checkAlerts(handle),
        [Symbol.dispose]: () => held.dispose(),
      };
    }
  }

  /** Unloads a drive without reading its cartridge. */
  async empty(drive: number): Promise<void> {
    const handle = await this.#enqueue({ barcode: "", purpose: "unload", drive }, null);
    await this.#unload(handle).finally(() => this.#giveBack(handle));
  }

  async #endTurn(handle: DriveHandle): Promise<void> {
    handle.turn = null;
    await this.#close(handle);
  }

  async #unload(handle: DriveHandle): Promise<void> {
    await this.#endTurn(handle);
    await this.loader.unload(handle.nr);
  }

  /**
   * Reads and handles the TapeAlert flags. A failure to read them does not fail the caller's work.
   */
  async #checkAlerts({ nr, mounted }: DriveHandle, isAfterLoad = false): Promise<void> {
    if (mounted === null || this.#end !== null) return;
    try {
      await this.alerts.check(nr, mounted.tape.drive, mounted.barcode, isAfterLoad);
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      // Log the failure, unless the tape's position is already lost. In that case the likely cause
      // is a reset that has already been reported: after a reset, the driver refuses this call too.
      if (!mounted.tape.isLost) {
        this.env.monitor.log(`warning: target ${this.env.name}: ${e.message}`);
      }
      // Assume that the tape has moved. A drive reports a reset only once, by failing a command,
      // and this may have been that command.
      mounted.tape.losePosition();
    }
  }

  async #close(handle: DriveHandle): Promise<void> {
    const { mounted } = handle;
    try {
      await this.#checkAlerts(handle);
    } finally {
      handle.earlierBytes += handle.mounted?.tape.movedBytes ?? 0;
      handle.mounted = null;
      await mounted?.tape.drive.close();
    }
  }

  async #wait(request: DriveRequest): Promise<DriveHandle> {
    const own = this.#handles.find(({ turn }) => turn?.barcode === request.barcode);
    return await this.#enqueue(request, own?.nr ?? await this.loader.driveOf(request.barcode));
  }

  async #enqueue(request: DriveRequest, at: number | null): Promise<DriveHandle> {
    const tellAt = this.env.clock.monotonic() + MINUTE_MS;
    const queued = { request, at, granted: Promise.withResolvers<DriveHandle>(), tellAt };
    if (request.continues) this.#waiting.unshift(queued);
    else this.#waiting.push(queued);
    this.#dispatch();
    if (!this.#isWatching) void this.#watch();
    return await queued.granted.promise;
  }

  async #mount(handle: DriveHandle, { barcode, purpose }: DriveRequest): Promise<Tape | null> {
    await this.alerts.cleanIfDue(handle.nr, () => this.#close(handle));
    const { mounted, turn } = handle, isToBeLabelled = purpose === "label";
    if (mounted?.barcode === barcode && !mounted.tape.isLost && !isToBeLabelled) {
      return mounted.tape;
    }
    try {
      await this.#close(handle);
      // Without a changer, assume a new load: the operator may have changed the tape while the
      // drive was closed.
      const isLoad = this.env.host.changer === null ||
        await this.loader.driveOf(barcode) !== handle.nr;
      const tape = await this.loader.mount(handle.nr, barcode, isToBeLabelled);
      handle.mounted = tape && { barcode, tape };
      // Start the turn's clock after the load, so that a slow load does not use up the turn.
      if (mounted?.barcode !== barcode) turn!.since = this.env.clock.monotonic();
      await this.#checkAlerts(handle, isLoad);
      return tape;
    } finally {
      if (handle.mounted === null) handle.turn = null;
    }
  }

  #giveBack(handle: DriveHandle): void {
    if (handle.hasStandInLock) handle.lock = unlock(handle.lock);
    handle.isBusy = false;
    handle.usedAt = this.env.clock.monotonic();
    this.#dispatch();
  }

  async #watch(): Promise<void> {
    this.#isWatching = true;
    try {
      while (
        this.#end === null && (this.#waiting.length > 0 || this.#handles.some((b) => b.lock))
      ) {
        await this.env.clock.sleep(POLL_MS);
        this.#dispatch();
      }
    } catch (reason) {
      this.#stop(reason);
    }
    this.#isWatching = false;
  }

  #dispatch(): void {
    const awaited = new Set<DriveHandle>();
    this.#waiting = this.#waiting.filter((queued) => {
      try {
        if (this.#end !== null) throw this.#end.reason;
        return !this.#serve(queued, awaited);
      } catch (e) {
        queued.granted.reject(e);
        return false;
      }
    });
    for (const handle of this.#handles) {
      if (!awaited.has(handle)) handle.turnstile = unlock(handle.turnstile);
      if (handle.lock !== null && !handle.isBusy && this.#isToBeReleased(handle)) {
        this.#release(handle).catch((reason: unknown) => this.#stop(reason));
      }
    }
  }

  /**
   * Grants a drive to the request if possible, and returns whether it did. `awaited` holds the
   * drives that earlier requests are waiting for.
   */
  #serve(queued: QueuedDriveRequest, awaited: Set<DriveHandle>): boolean {
    const { request, at, granted } = queued;
    const own = this.#handles.find(({ turn }) =>
      request.barcode !== "" && turn?.barcode === request.barcode
    );
    const isThere = at !== null &&
      (this.#handles[at].mounted ?? request).barcode === request.barcode;
    const only = own?.nr ?? (isThere ? at : request.drive), usable = this.#usableFor(request);
    const handles = only === undefined ? usable : [this.#handles[only]];
    const isInTheWay = request.drive === undefined && !usable.includes(handles[0]);
    const purpose = isInTheWay ? "unload" : request.purpose === "recall" ? "read" : request.purpose;
    const joins = own?.turn?.purpose === purpose;
    const handle = handles.find((handle) => {
      if (handle.isBusy || (request.isOptional && !joins && !this.#isSpare(handle))) return false;
      if (joins && (request.continues || !this.#hasHadItsTime(handle))) return true;
      if (awaited.has(handle)) return false;
      if (handle.lock === null) return this.#tryToLock(handle, purpose);
      return (joins || this.#isFree(handle)) && !this.#isWantedElsewhere(handle);
    });
    if (handle === undefined) {
      if (request.isOptional) throw new NoSpareDrive("no drive is free");
      for (const handle of handles) awaited.add(handle);
      if (handles.every(({ lock }) => lock === null)) this.#tellOfWaiting(queued);
      return false;
    }
    const since = this.env.clock.monotonic(), { barcode } = request;
    if (!joins) handle.turn = { barcode, purpose, since, lengthMs: TURN_MS };
    if (request.purpose === "recall") handle.turn!.lengthMs = RECALL_TURN_MS;
    handle.isBusy = true;
    granted.resolve(handle);
    return true;
  }

  #tellOfWaiting(queued: QueuedDriveRequest): void {
    const { clock, monitor, name } = this.env;
    if (clock.monotonic() < (queued.tellAt ?? Infinity)) return;
    queued.tellAt = null;
    monitor.log(`target ${name}: ${queued.request.barcode} waits for a drive that has other work`);
  }

  /**
   * Returns the drives that may serve the request, with the one that has been idle longest first.
   */
  #usableFor({ drive, avoided }: DriveRequest): DriveHandle[] {
    const usable = drive === undefined ? this.aside.drivesToUse(avoided) : [drive];
    if (usable.length === 0) throw new TapeError(outOfService("every drive", "DRIVE"));
    return usable.map((nr) => this.#handles[nr]).sort((a, b) => a.usedAt - b.usedAt);
  }

  #isSpare({ nr, turn, usedAt }: DriveHandle): boolean {
    return !this.aside.isDriveAside(nr) &&
      (turn === null || msSince(this.env.clock, usedAt) >= LINGER_MS);
  }

  #hasHadItsTime({ turn }: DriveHandle): boolean {
    return turn === null || msSince(this.env.clock, turn.since) >= turn.lengthMs;
  }

  /**
   * Returns whether the drive may be given to another cartridge or purpose. After writing, the
   * drive must first have been idle for a moment, even if the turn's time is up. The writer is
   * about to ask for the drive again, to read back what it wrote.
   */
  #isFree(handle: DriveHandle): boolean {
    const idleMs = msSince(this.env.clock, handle.usedAt);
    if (handle.turn === null || idleMs >= LINGER_MS) return true;
    return this.#hasHadItsTime(handle) && (idleMs >= POLL_MS || handle.turn.purpose !== "write");
  }

  #lockName({ nr }: DriveHandle): string {
    return this.env.host.drives[nr].lockName();
  }

  #tryToLock(handle: DriveHandle, purpose: DriveRequest["purpose"]): boolean {
    const { host, name: target } = this.env;
    // If the device has disappeared, the robot can still unload the drive, under a substitute lock.
    const isForRobot = purpose === "unload" && host.changer !== null &&
      isGone(host.drives[handle.nr]);
    let name: string;
    try {
      name = isForRobot ? `gone-${target}-${handle.nr}` : this.#lockName(handle);
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      throw new LoadFailure(new DeviceError("drive", e.message), handle.nr, purpose === "unload");
    }
    handle.turnstile ??= host.tryLock(turnstileOf(name));
    handle.lock = handle.turnstile && host.tryLock(name);
    if (handle.lock === null) return false;
    handle.turnstile = unlock(handle.turnstile);
    handle.hasStandInLock = isForRobot;
    return true;
  }

  #isWantedElsewhere(handle: DriveHandle): boolean {
    try {
      using turnstile = this.env.host.tryLock(turnstileOf(this.#lockName(handle)));
      return turnstile === null;
    } catch (e) {
      if (!(e instanceof TapeError)) throw e;
      // The device has disappeared. Release the drive, so that its next user gets the error.
      return true;
    }
  }

  #isToBeReleased(handle: DriveHandle): boolean {
    return this.#end !== null || msSince(this.env.clock, handle.usedAt) >= KEEP_MS ||
      (this.#isFree(handle) && this.#isWantedElsewhere(handle));
  }

  async #release(handle: DriveHandle): Promise<void> {
    handle.isBusy = true;
    await this.#endTurn(handle);
    handle.lock = unlock(handle.lock);
    handle.isBusy = false;
  }

  #stop(reason: unknown): void {
    this.#end ??= { reason };
    this.#dispatch();
  }

  [Symbol.dispose](): void {
    this.#stop(new TapeError("it is closed"));
  }
}
