/** One call of a user whose token is valid: its body, and answers of any length. */

import * as v from "valibot";
import { E2BIG, EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Viewer } from "../query/access.ts";
import type { Requests } from "../requests/api.ts";
import { VolumeRequests } from "../requests/volume_requests.ts";
import type { Archive } from "../../stored/state/home.ts";
import { MOST_BODY_BYTES, MOST_PATHS } from "./protocol.ts";

/** For a whole body to arrive, and for the next part of an answer to be taken. */
const PATIENCE_MS = 60_000;
/** Of JSON. A file may come with a lifetime and metadata. */
const MOST_VALUES = 8 * MOST_PATHS;
const PART_CHARS = 64 << 10;

type Items = Iterable<object> | AsyncIterable<object>;

export interface Served {
  readonly archive: Archive;
  /** Where absolute links into the volume begin. */
  readonly mount: string;
}

export const tooLarge = (): FsError =>
  new FsError(E2BIG, `a body can have at most ${MOST_BODY_BYTES >> 20} MiB`);

export const listOf = <T extends v.GenericSchema>(item: T) =>
  v.pipe(v.array(item), v.maxLength(MOST_PATHS));

const tooMany = (): FsError => new FsError(E2BIG, `a call can have at most ${MOST_PATHS} paths`);

/** Counts the values of JSON as it arrives. Parsed, a body of `{},{},…` takes forty times its size. */
class ValueCount {
  #count = 0;
  #isInString = false;
  #isEscaped = false;

  add(text: string): number {
    for (let i = 0; i < text.length; i++) {
      const char = text[i];
      if (this.#isEscaped) this.#isEscaped = false;
      else if (char === '"') this.#isInString = !this.#isInString;
      else if (this.#isInString) this.#isEscaped = char === "\\";
      else if (char === "," || char === "[" || char === "{") this.#count++;
    }
    return this.#count;
  }
}

/** A JSON array with each element on a line of its own, so that a client can read it in parts. */
async function* partsOf(items: Items, before: string, after: string) {
  let text = `${before}[`, separator = "\n";
  for await (const item of items) {
    text += separator + JSON.stringify(item);
    separator = ",\n";
    if (text.length < PART_CHARS) continue;
    yield text;
    text = "";
  }
  yield `${text}\n]${after}\n`;
}

export class Call {
  readonly requests: Requests;

  /** `held` is disposed of when the call has ended. */
  constructor(
    readonly served: Served,
    readonly viewer: Viewer,
    private readonly request: Request,
    private readonly held: DisposableStack,
  ) {
    this.requests = new VolumeRequests(served.archive, viewer, served.mount);
  }

  /** E2BIG, EINVAL. */
  async body<T extends v.GenericSchema>(schema: T): Promise<v.InferOutput<T>> {
    const result = v.safeParse(schema, await this.#json(), { abortEarly: true });
    if (result.success) return result.output;
    const [issue] = result.issues;
    if (issue.type === "max_length") throw tooMany();
    throw new FsError(EINVAL, `${v.getDotPath(issue) ?? "the body"} is missing or not valid`);
  }

  async #json(): Promise<unknown> {
    const decoder = new TextDecoder("utf-8", { fatal: true }), late = new AbortController();
    const timer = setTimeout(() => late.abort(), PATIENCE_MS);
    const values = new ValueCount();
    let text = "", bytes = 0;
    const write = (chunk: Uint8Array) => {
      if ((bytes += chunk.length) > MOST_BODY_BYTES) throw tooLarge();
      const more = decoder.decode(chunk, { stream: true });
      if (values.add(more) > MOST_VALUES) throw tooMany();
      text += more;
    };
    try {
      await this.request.body?.pipeTo(new WritableStream({ write }), { signal: late.signal });
      return JSON.parse(text + decoder.decode());
    } catch (e) {
      if (e instanceof FsError) throw e;
      throw new FsError(EINVAL, `the body is ${late.signal.aborted ? "late" : "no JSON"}`);
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Answers with an array, or with `head` and the array as its `files`. A failure after the first part
   * breaks the connection off.
   */
  async stream(items: Items, head?: object): Promise<Response> {
    const before = head ? `${JSON.stringify(head).slice(0, -1)},"files":` : "";
    const parts = partsOf(items, before, head ? "}" : ""), first = await parts.next();
    const held = this.held.move(), { monitor } = this.served.archive, encoder = new TextEncoder();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const end = async () => {
      clearTimeout(timer);
      await parts.return().finally(() => held.dispose());
    };
    const send = (to: ReadableStreamDefaultController, text: string) => {
      to.enqueue(encoder.encode(text));
      timer = setTimeout(() => (to.error(new Error("nobody reads")), void end()), PATIENCE_MS);
    };
    const body = new ReadableStream({
      start: (to) => send(to, first.value!),
      async pull(to) {
        clearTimeout(timer);
        const next = await parts.next().catch(async (e: Error) => {
          monitor.log(`warning: an answer was broken off: ${e.message}`);
          await end();
          throw e;
        });
        if (!next.done) return send(to, next.value);
        to.close();
        await end();
      },
      cancel: end,
    });
    return new Response(body, { headers: { "content-type": "application/json" } });
  }
}
