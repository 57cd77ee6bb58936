/**
 * Asks the keeper to stage data that a program on this node waits for, if only the keeper can read
 * that data. The waiter's agent creates an empty file `.archive/requests/INODE.OFFSET.AGENT`, which
 * the keeper's stager treats as one of its own waiters. The keeper reports a final failure by
 * appending `.failed` to the name. Success needs no answer, because the staged data wakes the
 * waiter.
 *
 * Invariant: a request exists for as long as its waiter does, so a new keeper finds it.
 */

import { EIO } from "../../../format/errno.ts";
import { S_IFREG } from "../../../format/linux.ts";
import type { WaiterFilter } from "../../../fs/live/volume.ts";
import { Copies } from "../../stored/copies/copies.ts";
import { nameOf, type SurveyedFile } from "../../stored/copies/survey.ts";
import type { Waiters } from "../stage/waiter_service.ts";
import type { ListedWaiter, Waiter } from "../stage/waits.ts";
import type { Archive } from "../../stored/state/home.ts";
import { stampForStaging } from "../../stored/state/stamp.ts";
import { ElsewhereTarget } from "../../base/elsewhere.ts";
import { renewed } from "../../base/env.ts";
import { SharedFolder } from "./folder.ts";
import type { Member } from "./member.ts";

const FAILED = ".failed";
const REQUEST = /^(\d+)\.(\d+)\.([0-9a-f]{16})(\.failed)?$/;

interface RelayedRequest {
  readonly name: string;
  readonly ino: number;
  readonly offset: number;
}

/** Supplies a stager with the mount's own waiters and, on the keeper, with the relayed ones. */
export class Relay implements Waiters {
  readonly #folder: SharedFolder;
  /** This agent's own requests, by file name. */
  readonly #asked = new Map<string, { waiter: Waiter; path: string }>();
  /** The requests of other agents, while this agent is the keeper. */
  #requests: RelayedRequest[] = [];
  /** The agents that had requests but no roster entry when `#collect` last ran. */
  #strangers = new Set<string>();

  constructor(private readonly first: Archive, private readonly member: Member) {
    this.#folder = new SharedFolder(first, "requests");
  }

  private get archive(): Archive {
    return renewed(this.first);
  }

  get #elsewhere(): string[] {
    const all = [...this.archive.targets.values()];
    return all.filter((t) => t instanceof ElsewhereTarget).map((t) => t.name);
  }

  async waiters(): Promise<ListedWaiter[]> {
    const relayed = this.#requests.map(({ ino, offset }): ListedWaiter => (
      { ino, offset, ops: ["read"], needsAll: false, uid: null, isRelayed: true }
    ));
    // List relayed waiters last. If two waiters want the same block, the stager uses the later one,
    // and the rules have already been checked for a relayed waiter.
    return [...await this.archive.volume.waiters(), ...relayed];
  }

  async failWaiters(ino: number, errno: number, offset?: number, only?: WaiterFilter) {
    await this.archive.volume.failWaiters(ino, errno, offset, only);
    // Report only EIO to the other nodes. Other errors come from this node's own rules or devices.
    // Relayed waiters are listed as readers, so a local writer's failure is not theirs.
    if (errno !== EIO || (only?.op ?? "read") !== "read") return;
    const isMeant = (one: RelayedRequest) =>
      one.ino === ino && one.offset === (offset ?? one.offset);
    for (const { name } of this.#requests.filter(isMeant)) {
      await this.#folder.rename(name, name + FAILED);
    }
    this.#requests = this.#requests.filter((request) => !isMeant(request));
  }

  /**
   * Called when the stager cannot serve a waiter now. Returns whether the keeper is asked to serve
   * it.
   */
  async postponed(file: SurveyedFile, waiter: Waiter): Promise<boolean> {
    const stamp = stampForStaging(file.info);
    const name = `${waiter.ino}.${waiter.offset}.${this.member.id}`;
    if (this.#elsewhere.length === 0 || stamp === null) return false;
    if (this.#asked.has(name)) return true;
    const copies = await Copies.of(this.archive), packs = await copies.packsOf(stamp);
    if (!packs.some((p) => p === null || this.#elsewhere.some((n) => copies.belongs(n, p)))) {
      return false;
    }
    this.#asked.set(name, { waiter, path: nameOf(file) });
    return true;
  }

  /**
   * Updates this agent's requests and, on a keeper with tapes, reads the other agents' requests.
   * Called a few times a second, but less often while the mount is idle.
   */
  async step(): Promise<void> {
    const { member, archive: { targets } } = this;
    if (this.#asked.size > 0) await this.#ask();
    if (member.term !== null && targets.values().some((t) => t.media)) await this.#collect();
    else this.#requests = [];
  }

  async #ask(): Promise<void> {
    const { volume, monitor } = this.archive, folder = this.#folder, asked = [...this.#asked];
    const standing = await folder.list();
    const waiting = Map.groupBy(await volume.waiters(), ({ ino }) => ino);
    for (const [name, { waiter: { ino, offset, needsAll, op }, path }] of asked) {
      const hasFailed = standing.has(name + FAILED);
      if (waiting.get(ino)?.some((one) => one.offset === offset) && !hasFailed) {
        if (!standing.has(name)) await folder.add(name, { mode: S_IFREG | 0o600 });
        continue;
      }
      if (hasFailed) {
        monitor.logFailure("stage", {
          ino,
          path,
          reason: "the keeper has no good copy, see its log",
        });
        await volume.failWaiters(ino, EIO, needsAll ? undefined : offset, { op });
        await folder.remove(name + FAILED);
      }
      await folder.remove(name);
      this.#asked.delete(name);
    }
  }

  async #collect(): Promise<void> {
    const requests: RelayedRequest[] = [], strangers = new Set<string>();
    for (const name of (await this.#folder.list()).keys()) {
      const [, ino, offset, agent = "", failed] = REQUEST.exec(name) ?? [];
      if (this.member.peers.has(agent)) {
        if (!failed) requests.push({ name, ino: +ino, offset: +offset });
      } else if (this.#strangers.has(agent)) await this.#folder.remove(name);
      else strangers.add(agent);
    }
    [this.#requests, this.#strangers] = [requests, strangers];
    if (requests.length > 0) await this.archive.volume.endAwaitingNews();
  }
}
