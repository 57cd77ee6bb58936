/**
 * Answers the questions of ordinary users, such as `find` and `du`. Each question
 * gets its own process (cli/archive/answering.ts). A question thus cannot hold up the agent, and
 * can be killed when its user disconnects.
 *
 * Invariants:
 * - Nothing that a user sends becomes a command-line argument of that process.
 * - No question waits for a user who does not read her answer.
 */

import { spawn } from "node:child_process";
import type { Readable } from "node:stream";
import type { Monitor } from "../../base/monitor.ts";
import type { Config } from "../../base/policy/config.ts";
import { ROOT, type Viewer } from "../../service/query/access.ts";
import { QUESTION, type Question } from "../../service/query/question.ts";
import { treeIndexName } from "../../stored/tree/open.ts";
import { EMFILE } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { exists } from "../../../fs/sys/paths.ts";
import { selfArgs } from "../../../fs/sys/self.ts";
import { ANSWERING } from "./answering_flag.ts";
import { type Caller, understood } from "./caller.ts";
import { type Message, type QuestionInput, takesNoQuestions } from "./question_client.ts";
import { UserSlots } from "./user_slots.ts";

const MOST_PER_USER = 2, MOST_WALKS = 16, MOST_LOOKUPS = 8;
/** A process loses its turn when its user has not read for this long. A user may have so many. */
const STALL_MS = 2_000, MOST_UNREAD = 8;
/** A question that has waited this long for its turn is told so. */
const NOTE_MS = 2_000;
const WAITING: Message = { note: "waiting for the agent, which is answering other questions" };
/** If this host has an index of the tree, it is updated this often, so that questions stay fast. */
const UPKEEP_MS = 300_000;

/** Whether the question walks a tree. It can then take hours. */
const isWalk = ({ kind }: Question): boolean => ["find", "at", "deleted", "du"].includes(kind);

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
  readonly #walks = new UserSlots(MOST_PER_USER, MOST_WALKS);
  readonly #lookups = new UserSlots(MOST_PER_USER, MOST_LOOKUPS);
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
  ) {}

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#end.abort();
  }

  async answer(caller: Caller, sent: unknown): Promise<void> {
    if (!this.config.userQuestions) throw takesNoQuestions(this.config.mount);
    const question = understood(QUESTION, sent), gone = caller.untilGone();
    const note = isWalk(question) ? setTimeout(() => caller.send(WAITING), NOTE_MS) : undefined;
    const queue = isWalk(question) ? this.#walks : this.#lookups;
    const { uid } = caller.viewer;
    await queue.run(uid, caller.left, async () => {
      clearTimeout(note);
      if (this.#unread.values().filter((owner) => owner === uid).toArray().length >= MOST_UNREAD) {
        const why = `${MOST_UNREAD} of your commands wait for their output to be read: end some`;
        throw new FsError(EMFILE, why);
      }
      const child = this.#start(caller.viewer, question);
      const ended = Promise.race([gone, new Promise((resolve) => child.on("close", resolve))]);
      void gone.then(() => child.kill("SIGKILL"));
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
    this.#isUpdating = true;
    const child = this.#start(ROOT, { kind: "du", path: "", by: "project" });
    child.stdout.resume();
    child.on("close", () => this.#isUpdating = false);
  }

  #warn({ message }: Error): void {
    this.monitor.log(`warning: users cannot ask questions: ${message}`);
  }

  #start(viewer: Viewer, question: Question) {
    const child = spawn(Deno.execPath(), [...selfArgs(), "archive", "du"], {
      env: { ...Deno.env.toObject(), [ANSWERING]: "1" },
      stdio: ["pipe", "pipe", "inherit"],
      signal: this.#end.signal,
      killSignal: "SIGKILL",
    });
    child.on("error", (e) => this.#end.signal.aborted || this.#warn(e));
    // Ignore write errors, since the child may be killed before it has read its input.
    child.stdin.on("error", () => {});
    child.stdin.end(
      JSON.stringify({ config: this.config.path, viewer, question } satisfies QuestionInput),
    );
    return child;
  }
}
