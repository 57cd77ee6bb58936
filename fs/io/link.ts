/** The connection to the server as the engine sees it; net/client.ts implements it. */

/** FILE_LOCK messages (cluster §32), which concern one server and are never sent to the next. */
export interface FileLockLink {
  /** Before the first greeting: this mount takes part. */
  join(party: FileLockParty): void;
  /** Only to a server that takes part. `answered` runs as in `submit`, or never. */
  send(payload: Uint8Array, answered: (payload: Uint8Array) => void): void;
}

export interface FileLockParty {
  /** What is sent during the call is ahead of the answers to this server's LOCK_RECOVER. */
  newServer(takesPart: boolean): void;
  /** A request of the server, as in `setHandler`. */
  serve(payload: Uint8Array, respond: (payload: Uint8Array) => void): void;
}

/** What PAUSE (cluster §32.8) asks of a mount. */
export interface Pausing {
  /** Resolves when everything is committed and no change is taken; rejects after an abort. */
  pause(): Promise<void>;
  /** Another server has accepted this mount. */
  resume(): void;
}

/** Requests to the server and requests of the server (cluster §11, §19). Payloads are copied. */
export interface ServerLink {
  /**
   * The server that is or was connected last runs in this process: it is this implementation, on
   * the same devices. So it takes COMMIT_LOG_TREES and GET_LOG_TREES at once (transactions-and-logs
   * §28 point 8), and it flushes the metadata device, with what this mount wrote to it, before its
   * super write. If a request that was submitted while this was true has to go to another server
   * instead, the link flushes the device first.
   */
  readonly ownServer: boolean;
  /** Without it, file locks hold on this mount only. */
  readonly fileLocks?: FileLockLink;
  /**
   * Resolves with the response's payload (a buffer of its own). Resent over reconnects until
   * answered. Rejects with FsError: the server's errno, or ENOLINK after a forced shutdown.
   */
  request(cmd: number, payload: Uint8Array): Promise<Uint8Array>;
  /**
   * As `request`, but `complete` runs synchronously in arrival order, in the loop that calls
   * handlers. The payload is only valid during the call. Locks need it: a grant and the
   * invalidation right behind it must not overtake each other (cluster §11.4).
   */
  submit(
    cmd: number,
    payload: Uint8Array,
    complete: (errno: number, payload: Uint8Array) => void,
  ): void;
  /**
   * Serves requests of the server. `fn` runs on receipt and must not block; it calls `respond`
   * once, then or later. Responses to a former server are dropped (cluster §21.4). Throwing closes
   * the connection. The payload is only valid during the call.
   */
  setHandler(
    cmd: number,
    fn: (payload: Uint8Array, respond: (payload: Uint8Array) => void) => void,
  ): void;
}
