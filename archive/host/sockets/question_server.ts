/**
 * Answers the questions of ordinary users, such as `find` and `du`. Each question
 * gets its own process (cli/archive/answering.ts). A question thus cannot hold up the agent, and
 * can be killed when its user disconnects.
 *
 * Invariants:
 * - Nothing that a user sends becomes a command-line argument of that process.
 * - No question waits for a user who does not read her answer.
 * - The questions in a queue do not each wait to find the same target silent.
 */

import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { rethrowIfFatal } from "../../base/errors.ts";
import { KeyedSlots } from "../../base/keyed_slots.ts";
import type { Monitor } from "../../base/monitor.ts";
import type { Config } from "../../base/policy/config.ts";
import type { Target } from "../../base/target.ts";
import { ROOT, type Viewer } from "../../service/query/access.ts";
import { QUESTION, type Question } from "../../service/query/question.ts";
import { launch, type Program } from "../../stored/targets/launcher.ts";
import { treeIndexName } from "../../stored/tree/open.ts";
import { EMFILE } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { exists } from "../../../fs/sys/paths.ts";
import { selfArgs } from "../../../fs/sys/self.ts";
import { ANSWERING } from "./answering_flag.ts";
import { type Caller, understood } from "./caller.ts";
import { type Message, type QuestionInput, takesNoQuestions } from "./question_client.ts";

const MOST_PER_USER = 2, MOST_WALKS = 16, MOST_LOOKUPS = 8;
/** A process loses its turn when its user has not read for this long. A user may have so many. */
const STALL_MS = 2_000, MOST_UNREAD = 8;
/** A question that has waited this long for its turn is told so. */
const NOTE_MS = 2_000;
const WAITING: Message = { note: "waiting for the agent, which is answering other questions" };
/**
 * A question in the queue gets a blank this often, which JSON ignores. Its user would otherwise take
 * the agent for silent.
 */
const KEEP_ALIVE_MS = 5_000;
/** If this host has an index of the tree, it is updated this often, so that questions stay fast. */
const UPKEEP_MS = 300_000;

/** Whether the question walks a tree. It can then take hours. */
const isWalk = ({ kind }: Question): boolean => ["find", "at", "deleted", "du"].includes(kind);

const mayAskTargets = ({ kind }: Question): boolean =>
  ["counterparts", "at", "deleted"].includes(kind);

/** Resolves once `output` has had to wait for its reader for `STALL_MS`. */
function untilStalled(output: Readable): Promise<void> {
  return new Promise((resolve) => {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const clear = () => clearTimeout(timer);
    output.on("resume", clear).on("close", clear).on("pause", () => {
      clear();
      timer = setTimeout(resolve, STALL_MS);
    });
  });
}

export class QuestionService implements Disposable {
  /** Walks have a queue of their own, so that lookups do not wait for hours behind them. */
  readonly #walks = new KeyedSlots<number>(MOST_PER_USER, MOST_WALKS);
  readonly #lookups = new KeyedSlots<number>(MOST_PER_USER, MOST_LOOKUPS);
  /** The callers whose processes run on without a turn, and their uids. */
  readonly #unread = new Map<Caller, number>();
  readonly #end = new AbortController();
  readonly #timer = setInterval(() => this.#tend(), UPKEEP_MS);
  #isUpdating = false;

  /** A new `config` applies to the questions that start afterwards. */
  constructor(
    public config: Config & { readonly path: string },
    private readonly archive: string,
    private readonly monitor: Monitor,
    private readonly targets: () => ReadonlyMap<string, Target>,
  ) {}

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#end.abort();
  }

  async answer(caller: Caller, sent: unknown): Promise<void> {
    if (!this.config.userQuestions) throw takesNoQuestions(this.config.mount);
    const question = understood(QUESTION, sent), gone = caller.untilGone();
    using timers = new DisposableStack(), queued = new DisposableStack();
    if (isWalk(question)) {
      queued.adopt(setTimeout(() => caller.send(WAITING), NOTE_MS), clearTimeout);
    }
    queued.adopt(setInterval(() => caller.socket.write(" "), KEEP_ALIVE_MS), clearInterval);
    // A slow question may be waiting for a target. Find that out here, for the questions behind it.
    const probe = () => this.targets().forEach(({ server }) => server?.probe());
    if (mayAskTargets(question)) timers.adopt(setTimeout(probe, NOTE_MS), clearTimeout);
    const queue = isWalk(question) ? this.#walks : this.#lookups;
    const { uid } = caller.viewer;
    await queue.run(uid, caller.left, async () => {
      queued.dispose();
      if (this.#unread.values().filter((owner) => owner === uid).toArray().length >= MOST_UNREAD) {
        const why = `${MOST_UNREAD} of your commands wait for their output to be read: end some`;
        throw new FsError(EMFILE, why);
      }
      const done = new AbortController(), child = this.#start(caller.viewer, question, done.signal);
      const closed = new Promise((resolve) => child.stdout.on("close", resolve));
      const ended = Promise.race([gone, closed]);
      void gone.then(() => (done.abort(), child.stdout.destroy()));
      child.stdout.pipe(caller.socket);
      // Give up the turn if the user does not read. She may be waiting for another question.
      await Promise.race([ended, untilStalled(child.stdout)]);
      this.#unread.set(caller, uid);
      void ended.then(() => this.#unread.delete(caller));
    });
    // The user may still be reading the answer.
    await gone;
  }

  #tend(): void {
    const index = `${this.config.index}/${treeIndexName(this.archive)}/current`;
    if (this.#isUpdating || !exists(index)) return;
    try {
      const child = this.#start(ROOT, { kind: "du", path: "", by: "project" });
      child.stdout.resume();
      this.#isUpdating = true;
      void child.status.then(() => this.#isUpdating = false);
    } catch (e) {
      this.monitor.log(`warning: the index is not updated: ${rethrowIfFatal(e).message}`);
    }
  }

  #start(viewer: Viewer, question: Question, ...signals: AbortSignal[]): Program {
    const child = launch([Deno.execPath(), ...selfArgs(), "archive", "du"], {
      env: { [ANSWERING]: "1" },
      signal: AbortSignal.any([this.#end.signal, ...signals]),
    });
    createInterface(child.stderr).on(
      "line",
      (line) => this.monitor.log(`warning: a question: ${line}`),
    );
    const silent = [...this.targets()].filter(([, t]) => t.server?.isSilent()).map(([name]) =>
      name
    );
    const input: QuestionInput = { config: this.config.path, viewer, question, silent };
    child.stdin.end(JSON.stringify(input));
    return child;
  }
}
