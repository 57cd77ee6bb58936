/** Performs the calls of ordinary users about their stage requests (request_client.ts). */

import * as v from "valibot";
import { renewed } from "../../base/env.ts";
import { FairSlots } from "../../base/fair_slots.ts";
import type { Requests } from "../../service/requests/api.ts";
import { VolumeRequests } from "../../service/requests/volume_requests.ts";
import type { Archive } from "../../stored/state/home.ts";
import { E2BIG } from "../../../format/errno.ts";
import { FsError } from "../../../fs/io/errors.ts";
import { type Caller, understood } from "./caller.ts";
import { requireWayTo } from "./mount_access.ts";
import type { Answer } from "./request_client.ts";

/**
 * The most large calls that run at once. A call is large if it submits paths, cancels paths or
 * lists requests. Each can use tens of megabytes.
 */
const LARGE_AT_ONCE = 3;
const MOST_CANCELLED_CHARS = 16 << 20, ITEMS_PER_LINE = 256;

const CALL = v.variant("call", [
  v.object({
    call: v.literal("submit"),
    options: v.object({ recursive: v.optional(v.boolean()), keepMs: v.optional(v.number()) }),
  }),
  v.object({ call: v.literal("list") }),
  v.object({
    call: v.picklist(["status", "files", "forget", "cancel", "cancelSome"]),
    id: v.string(),
  }),
]);
const PATH = v.object({
  path: v.string(),
  shown: v.optional(v.string()),
  isListed: v.optional(v.boolean()),
});

/** Asks the client for its paths, and yields them as they arrive. */
async function* pathsFrom<T extends v.GenericSchema>(
  caller: Caller,
  schema: T,
): AsyncIterable<v.InferOutput<T>> {
  await caller.send({ go: true } satisfies Answer);
  for (let some; (some = understood(v.array(schema), await caller.receive())).length > 0;) {
    yield* some;
  }
}

export class RequestCalls {
  readonly #large = new FairSlots(LARGE_AT_ONCE);

  constructor(private readonly archive: Archive, private readonly mountPoint: string) {}

  async answer(caller: Caller, sent: unknown): Promise<void> {
    const archive = { ...renewed(this.archive), signal: caller.left }, items: unknown[] = [];
    const requests = new VolumeRequests(archive, caller.viewer, this.mountPoint);
    const send = (answer: Answer) => caller.send(answer);
    for await (const item of await this.#perform(requests, caller, understood(CALL, sent))) {
      if (items.push(item) === ITEMS_PER_LINE) await send({ items: items.splice(0) });
    }
    await send({ items, isLast: true });
  }

  async #perform(
    requests: Requests,
    caller: Caller,
    call: v.InferOutput<typeof CALL>,
  ): Promise<Iterable<unknown> | AsyncIterable<unknown>> {
    const { viewer } = caller;
    const inTurn = <T>(work: () => Promise<T>) => this.#large.run(work, viewer.uid, true);
    switch (call.call) {
      case "submit":
        await requireWayTo(this.mountPoint, viewer);
        return [await inTurn(() => requests.submit(pathsFrom(caller, PATH), call.options))];
      case "status":
        return [await requests.status(call.id)];
      case "list":
        return await inTurn(() => requests.list());
      case "files":
        return requests.files(call.id);
      case "cancelSome":
        await inTurn(async () =>
          requests.cancel(call.id, await bounded(pathsFrom(caller, v.string())))
        );
        return [];
      default:
        await requests[call.call](call.id);
        return [];
    }
  }
}

async function bounded(paths: AsyncIterable<string>): Promise<string[]> {
  const all: string[] = [];
  let chars = 0;
  for await (const path of paths) {
    if ((chars += path.length + 32) > MOST_CANCELLED_CHARS) {
      throw new FsError(E2BIG, "too many paths are cancelled at once");
    }
    all.push(path);
  }
  return all;
}
