/**
 * One authenticated call to the HTTP server. Reads the call's JSON body within the size limits, and
 * streams answers of any length.
 */

import * as v from "valibot";
import { E2BIG, EINVAL } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import type { Viewer } from "../query/access.ts";
import { VolumeRequests } from "../requests/volume_requests.ts";
import type { Archive } from "../../stored/state/home.ts";
import type { Weight } from "./admission.ts";
import { MOST_BODY_BYTES, MOST_PATHS } from "./protocol.ts";

/**
 * The time in which a client must send its whole body. The client also has this long to read each
 * part of an answer.
 */
const PATIENCE_MS = 60_000;
/** The most JSON values in a body. Each path may come with a lifetime and metadata. */
const MOST_VALUES = 8 * MOST_PATHS;
const PART_CHARS = 64 << 10;
/** The approximate memory that a call needs for each file that it keeps in a list. */
const FILE_BYTES = 100;

type Items = Iterable<object> | AsyncIterable<object>;

export interface Served {
  readonly archive: Archive;
  /** The mount point, which is needed to resolve absolute symbolic links. */
  readonly mount: string;
}

/**
 * Returns the body's length according to its header, or 0 if the length is unknown. In that case,
 * the call reserves memory as the body arrives.
 */
export const announcedBytes = ({ headers }: Request): number =>
  Number(headers.get("content-length")) || 0;

const tooLarge = (): FsError =>
  new FsError(E2BIG, `a body can have at most ${MOST_BODY_BYTES >> 20} MiB`);

export const listOf = <T extends v.GenericSchema>(item: T) =>
  v.pipe(v.array(item), v.maxLength(MOST_PATHS));

const tooMany = (): FsError => new FsError(E2BIG, `a call can have at most ${MOST_PATHS} paths`);

/**
 * Counts the values in a JSON text as it arrives. Limiting the bytes is not enough, because parsing
 * a body of `{},{},…` needs forty times its size in memory.
 */
class ValueCount {
  /**
   * The offset of the last comma at nesting depth 2, such as between two paths in `{"paths":
   * [...]}`. An oversized body can be cut there.
   */
  lastListComma: number | null = null;
  #chars = 0;
  #depth = 0;
  #count = 0;
  #isInString = false;
  #isEscaped = false;

  add(text: string): number {
    for (let i = 0; i < text.length && this.#count <= MOST_VALUES; i++, this.#chars++) {
      const char = text[i];
      if (this.#isEscaped) this.#isEscaped = false;
      else if (char === '"') this.#isInString = !this.#isInString;
      else if (this.#isInString) this.#isEscaped = char === "\\";
      else if (char === "]" || char === "}") this.#depth--;
      else if (char === "," || char === "[" || char === "{") {
        this.#count++;
        if (char !== ",") this.#depth++;
        else if (this.#depth === 2) this.lastListComma = this.#chars;
      }
    }
    return this.#count;
  }
}

/**
 * Yields the text of a JSON array in parts. Each element is on its own line, so that a client can
 * parse the array incrementally.
 */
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

export class HttpCall {
  readonly requests: VolumeRequests;

  /** `held` is disposed of when the call has ended. */
  constructor(
    readonly served: Served,
    readonly viewer: Viewer,
    readonly weight: Weight,
    private readonly request: Request,
    private readonly held: DisposableStack,
  ) {
    this.requests = new VolumeRequests(
      served.archive,
      viewer,
      served.mount,
      (files) => this.weighFiles(files),
    );
  }

  /** Reserves memory for this many files. Throws EAGAIN if the memory for calls is used up. */
  weighFiles(files: number): void {
    this.weight.raiseTo(files * FILE_BYTES);
  }

  /**
   * Reads and validates the body. Throws E2BIG if it is too large, EINVAL if it is invalid or late,
   * and EAGAIN if the memory for calls is used up. With `mayCut`, a list that makes the body too
   * large is truncated instead of refused.
   */
  async body<T extends v.GenericSchema>(
    schema: T,
    { mayCut = false } = {},
  ): Promise<v.InferOutput<T>> {
    const result = v.safeParse(schema, await this.#json(mayCut), { abortEarly: true });
    if (result.success) return result.output;
    const [issue] = result.issues;
    if (issue.type === "max_length") throw tooMany();
    throw new FsError(EINVAL, `${v.getDotPath(issue) ?? "the body"} is missing or not valid`);
  }

  async #json(mayCut: boolean): Promise<unknown> {
    if (!mayCut && announcedBytes(this.request) > MOST_BODY_BYTES) throw tooLarge();
    const decoder = new TextDecoder("utf-8", { fatal: true }), late = new AbortController();
    const timer = setTimeout(() => late.abort(), PATIENCE_MS);
    const values = new ValueCount();
    let text = "", bytes = 0, isCut = false;
    const write = (chunk: Uint8Array) => {
      // Read and discard the rest of the body, because a client that is still sending does not read
      // the answer.
      if (isCut) return;
      const more = decoder.decode(chunk.subarray(0, MOST_BODY_BYTES - bytes), { stream: true });
      this.weight.raiseTo(bytes += chunk.length);
      text += more;
      const hasTooMany = values.add(more) > MOST_VALUES;
      if (!hasTooMany && bytes <= MOST_BODY_BYTES) return;
      if (!mayCut || values.lastListComma === null) throw hasTooMany ? tooMany() : tooLarge();
      text = `${text.slice(0, values.lastListComma)}]}`;
      isCut = true;
    };
    try {
      await this.request.body?.pipeTo(new WritableStream({ write }), { signal: late.signal });
      return JSON.parse(isCut ? text : text + decoder.decode());
    } catch (e) {
      if (e instanceof FsError) throw e;
      throw new FsError(EINVAL, `the body is ${late.signal.aborted ? "late" : "no JSON"}`);
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Answers with `items` as a JSON array. If `head` is given, the answer is that object, with the
   * array in its field `files`. A failure after the first part has been produced aborts the
   * connection.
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
