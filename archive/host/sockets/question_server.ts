/**
 * The agent's service for ordinary users' `find` and `du`. Each question gets a process of its own
 * (answering.ts), so that none holds up the agent, and so that it ends when its user leaves.
 *
 * Invariant: the kernel says who asks. Nothing that a user sends becomes an argument of that process.
 */

import { spawn } from "node:child_process";
import { createServer, type Socket } from "node:net";
import type { Monitor } from "../../base/monitor.ts";
import type { Config } from "../../base/policy/config.ts";
import { ROOT, type Viewer } from "../../service/query/access.ts";
import { treeIndexName } from "../../service/query/tree/open.ts";
import { EAGAIN, EINVAL } from "../../../format/errno.ts";
import type { MountEntry } from "../../../fs/sys/mount_table.ts";
import { exists } from "../../../fs/sys/paths.ts";
import { selfArgs } from "../../../fs/sys/self.ts";
import { ANSWERING } from "./answering_flag.ts";
import { listenAt, type Message, type Order, socketOf, viewerOf } from "./question_client.ts";

const MOST_PER_USER = 2, MOST_AT_ONCE = 16;
const MOST_CHARS = 1 << 20, SILENCE_MS = 10_000;
/** So often an index that exists is brought up to date, which keeps questions short. */
const UPKEEP_MS = 300_000;

export class QuestionService implements Disposable {
  readonly #server = createServer((socket) => this.#guarded(socket, () => this.#accept(socket)));
  readonly #users = new Map<Socket, number>();
  readonly #end = new AbortController();
  readonly #timer = setInterval(() => this.#tend(), UPKEEP_MS);
  #isUpdating = false;

  constructor(
    private config: Config & { readonly path: string },
    private readonly mount: MountEntry,
    private readonly archive: string,
    private readonly monitor: Monitor,
  ) {
    this.#server.on("error", (e) => this.#warn(e));
    this.#tendSocket();
  }

  /** Questions that are being answered go on. */
  reconfigure(config: Config & { readonly path: string }): void {
    this.config = config;
    if (!config.userQuestions && this.#server.listening) this.#server.close();
    this.#tendSocket();
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    this.#end.abort();
    if (this.#server.listening) this.#server.close();
    for (const socket of this.#users.keys()) socket.destroy();
  }

  #tend(): void {
    this.#tendSocket();
    const index = `${this.config.index}/${treeIndexName(this.archive)}/current`;
    if (this.#isUpdating || !exists(index)) return;
    this.#isUpdating = true;
    const child = this.#answer(ROOT, JSON.stringify({ kind: "du", path: "", by: "project" }));
    child.stdout.resume();
    child.on("close", () => this.#isUpdating = false);
  }

  #tendSocket(): void {
    if (!this.config.userQuestions || this.#server.listening) return;
    listenAt(this.#server, socketOf(this.mount), this.#end.signal).catch((e) => this.#warn(e));
  }

  #warn({ message }: Error): void {
    this.monitor.log(`warning: users cannot ask questions: ${message}`);
  }

  /** A question that cannot be taken, as for lack of memory, must not end the agent. */
  #guarded(socket: Socket, work: () => void): void {
    try {
      work();
    } catch (e) {
      this.#warn(e as Error);
      socket.destroy();
    }
  }

  #accept(socket: Socket): void {
    const viewer = viewerOf(socket);
    const own = this.#users.values().filter((uid) => uid === viewer.uid).toArray().length;
    const refuse = (errno: number, failure: string) =>
      socket.end(
        `${JSON.stringify({ errno, failure } satisfies Message)}\n`,
        () => socket.destroy(),
      );
    socket.on("error", () => socket.destroy());
    if (own >= MOST_PER_USER || this.#users.size >= MOST_AT_ONCE) {
      const whose = own >= MOST_PER_USER ? `${own} of your` : `${MOST_AT_ONCE}`;
      return void refuse(EAGAIN, `the agent is answering ${whose} questions: try again later`);
    }
    this.#users.set(socket, viewer.uid);
    const silence = setTimeout(() => socket.destroy(), SILENCE_MS);
    socket.on("close", () => {
      clearTimeout(silence);
      this.#users.delete(socket);
    });
    let text = "";
    const take = (more: string) => {
      text += more;
      if (!more.includes("\n") && text.length <= MOST_CHARS) return;
      socket.off("data", take);
      if (text.length > MOST_CHARS) return void refuse(EINVAL, "the question is too long");
      clearTimeout(silence);
      this.#guarded(socket, () => {
        const child = this.#answer(viewer, text);
        child.stdout.pipe(socket);
        socket.on("close", () => child.kill("SIGKILL"));
      });
    };
    socket.setEncoding("utf8").on("data", take);
  }

  #answer(viewer: Viewer, question: string) {
    const child = spawn(Deno.execPath(), [...selfArgs(), "archive", "du"], {
      env: { ...Deno.env.toObject(), [ANSWERING]: "1" },
      stdio: ["pipe", "pipe", "inherit"],
      signal: this.#end.signal,
      killSignal: "SIGKILL",
    });
    child.on("error", (e) => this.#end.signal.aborted || this.#warn(e));
    // It may be killed before it has read its order.
    child.stdin.on("error", () => {});
    child.stdin.end(JSON.stringify({ config: this.config.path, viewer, question } satisfies Order));
    return child;
  }
}
