/** On which mounts the file locks of this one hold (cluster §32). The log tells of each change. */

const LOCAL = "warning: file locks hold on this node only: the leader is the reference or an " +
  "older version";
const EVERYWHERE = "file locks hold on all nodes again";

const partial = (outsiders: number): string =>
  `warning: file locks do not hold on ${outsiders} of the other mounts: the reference, an older ` +
  "version, or mounted with local_locks";

export class FileLockScope {
  /** The server takes part. */
  served = false;
  /** Counts the servers. */
  epoch = 0;
  #said = EVERYWHERE;

  constructor(private readonly log: (line: string) => void) {}

  get everywhere(): boolean {
    return this.served && this.#said === EVERYWHERE;
  }

  /** One that takes part tells of outsiders next. */
  newServer(takesPart: boolean): void {
    this.epoch++;
    this.served = takesPart;
    if (!takesPart) this.#say(LOCAL);
  }

  /** So many mounts do not take part. */
  setOutsiders(count: number): void {
    this.#say(count === 0 ? EVERYWHERE : partial(count));
  }

  #say(line: string): void {
    if (line !== this.#said) this.log(this.#said = line);
  }
}
