/**
 * Hosts of their own: guests of QEMU that share two disks and a network. The network is a switch in
 * this process, reached through UNIX sockets, so nothing leads out of it.
 *
 * Each guest has three serial lines: its console, one on which it runs our commands, and one to the
 * power switch, by which a guest ends the QEMU of another.
 */

import { Buffer } from "node:buffer";
import { once } from "node:events";
import { createServer, type Server, type Socket } from "node:net";
import { createInterface } from "node:readline";
import { type Kernel, machineArguments } from "./system.ts";

const COMMAND_MS = 30 * 60_000;

/** The guest's side: a script comes as a line of base64, and its status and output go back so. */
export const GUEST_INIT = `stty -F /dev/ttyS1 raw -echo; stty -F /dev/ttyS2 raw -echo
exec 3<>/dev/ttyS1 4<>/dev/ttyS2
echo >&3
while read -r script <&3; do
  sh -ec "$(echo "$script" | base64 -d)" >/tmp/output 2>&1 </dev/null 3>&- 4>&-
  echo "$? $(base64 -w0 /tmp/output)" >&3; rm /tmp/output
done
`;

/** The fence command: succeeds when the power switch says that the host is off. */
export const FENCE_COMMAND = `#!/bin/sh
exec <>/dev/ttyS2 >&0
flock 0
echo "$SCOUTFS_FENCED_REQ_IP"
while read -r answer; do [ "$answer" != "$SCOUTFS_FENCED_REQ_IP is off" ] || exit 0; done
exit 1
`;

const linesOf = (input: Socket) => createInterface({ input })[Symbol.asyncIterator]();

export class Guest {
  /** Its cable is in the switch. */
  plugged = true;
  /** Those who had it switched off, and whether it ran until then. */
  readonly fencings: { by: Guest; wasOn: boolean }[] = [];
  #qemu: Deno.ChildProcess | null = null;
  #port: Socket | null = null;
  #commands: { socket: Socket; replies: AsyncIterator<string> } | null = null;

  constructor(readonly nr: number, private readonly kernel: Kernel, private readonly rack: Rack) {}

  get addr(): string {
    return `10.77.0.${this.nr + 1}`;
  }
  get isOn(): boolean {
    return this.#qemu !== null;
  }
  get console(): string {
    return `${this.rack.dir}/console${this.nr}`;
  }

  async powerOn(): Promise<void> {
    const { dir, disks } = this.rack, path = (name: string) => `${dir}/${name}${this.nr}`;
    const lines = ["commands", "power", "network"].map((name) => accept(path(name)));
    // In a session of its own, as a mount is, for the same share of a busy machine. It ends with us.
    const qemu = this.#qemu = new Deno.Command("setsid", {
      args: [
        ...["setpriv", "--pdeathsig", "KILL", "qemu-system-x86_64"],
        ...machineArguments(this.kernel, 2048),
        ...["-serial", `file:${this.console}`],
        ...["commands", "power"].flatMap((name) => ["-serial", `unix:${path(name)}`]),
        ...["-netdev", `stream,id=net,server=off,addr.type=unix,addr.path=${path("network")}`],
        ...["-device", `virtio-net-pci,netdev=net,romfile=,mac=52:54:00:77:00:0${this.nr + 1}`],
        ...disks.flatMap((file, i) => [
          ...["-drive", `if=none,id=disk${i},format=raw,file=${file},file.locking=off`],
          ...["-device", `virtio-blk-pci,drive=disk${i},share-rw=on`],
        ]),
        ...this.rack.devicesOf(this.nr),
      ],
      stdin: "null",
    }).spawn();
    void qemu.status.then(() => this.#qemu = null);
    const [socket, power, port] = await this.#inTime("booting", Promise.all(lines));
    void this.#servePower(power);
    this.#connect(port);
    this.#commands = { socket, replies: linesOf(socket) };
    await this.#inTime("booting", this.#commands.replies.next());
    await this.sh(`ip addr add ${this.addr}/24 dev eth0; ip link set eth0 up`);
  }

  /** Ends its QEMU at once: all that the guest had in memory is lost. */
  async powerOff(): Promise<void> {
    this.#qemu?.kill("SIGKILL");
    await this.#qemu?.status;
  }

  /** Stops its QEMU, as a hypervisor may: the guest keeps its memory, and misses all frames. */
  freeze(): void {
    this.plugged = false;
    this.#qemu!.kill("SIGSTOP");
  }

  thaw(): void {
    this.#qemu!.kill("SIGCONT");
    this.plugged = true;
  }

  /** Runs a script that must succeed, one at a time; gives its output. */
  async sh(script: string): Promise<string> {
    const { socket, replies } = this.#commands!;
    socket.write(`${Buffer.from(script).toString("base64")}\n`);
    const { value = "" } = await this.#inTime(script, replies.next());
    const [status, encoded = ""] = value.split(" ");
    const output = Buffer.from(encoded, "base64").toString().trimEnd();
    if (status === "0") return output;
    throw new Error(`guest ${this.nr}: ${script}: status ${status}\n${output}`);
  }

  async #inTime<T>(what: string, work: Promise<T>): Promise<T> {
    const { promise, reject } = Promise.withResolvers<never>();
    const fail = (why: string) => reject(new Error(`guest ${this.nr}: ${what}: ${why}`));
    const timer = setTimeout(fail, COMMAND_MS, "no answer");
    void Promise.resolve(this.#qemu?.status).then(() => fail("it is off"));
    try {
      return await Promise.race([work, promise]);
    } finally {
      clearTimeout(timer);
    }
  }

  async #servePower(line: Socket): Promise<void> {
    for await (const addr of linesOf(line)) {
      const victim = this.rack.guests.find((guest) => guest.addr === addr);
      if (victim === undefined) continue;
      victim.fencings.push({ by: this, wasOn: victim.isOn });
      await victim.powerOff();
      line.write(`${addr} is off\n`);
    }
  }

  /** A frame is its length in four bytes, then Ethernet's, which begins with whom it is for. */
  #connect(port: Socket): void {
    this.#port = port;
    let rest = Buffer.alloc(0);
    port.on("data", (bytes: Buffer) => {
      rest = Buffer.concat([rest, bytes]);
      while (rest.length >= 4 && rest.length >= 4 + rest.readUInt32BE()) {
        const frame = rest.subarray(0, 4 + rest.readUInt32BE()), isForAll = (frame[4] & 1) !== 0;
        rest = rest.subarray(frame.length);
        for (const to of this.rack.guests) {
          if (to === this || !this.plugged || !to.plugged || !to.isOn) continue;
          if (isForAll || frame[9] === to.nr + 1) to.#port?.write(frame);
        }
      }
    });
  }
}

/** The one connection to a new UNIX socket. */
async function accept(path: string): Promise<Socket> {
  const server: Server = createServer().listen(path);
  const [socket] = await once(server, "connection") as [Socket];
  server.close();
  // A guest that is switched off resets it.
  return socket.on("error", () => {});
}

export class Rack implements AsyncDisposable {
  readonly guests: readonly Guest[];
  /** The guests' /dev/vda and /dev/vdb. */
  readonly disks: readonly string[];

  constructor(
    readonly dir: string,
    kernels: readonly Kernel[],
    diskBytes: number,
    /** Further arguments of a guest's QEMU. */
    readonly devicesOf: (nr: number) => readonly string[] = () => [],
  ) {
    this.guests = kernels.map((kernel, nr) => new Guest(nr, kernel, this));
    this.disks = [`${dir}/meta`, `${dir}/data`];
    for (const disk of this.disks) {
      using file = Deno.createSync(disk);
      file.truncateSync(diskBytes);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.guests.map((guest) => guest.powerOff()));
  }
}
