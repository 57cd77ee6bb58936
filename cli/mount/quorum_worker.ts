/**
 * The worker that runs a member's quorum service. It has its own thread, so that votes and
 * heartbeats never wait for the filesystem or the server.
 */

import "./any_cwd.ts";
import { hasAddress } from "../../fs/sys/sockets.ts";
import { openDevice } from "../../fs/sys/device.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { post } from "../../fs/sys/mailbox.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { mountName } from "../../format/mount_name.ts";
import type { ServerState } from "../../net/quorum/election.ts";
import { slotsOf } from "../../net/quorum/blocks.ts";
import type { Report } from "../../net/quorum/report.ts";
import type { ServerControl } from "../../net/quorum/server_control.ts";
import { graceOf } from "../../net/quorum/env.ts";
import { QuorumService } from "../../net/quorum/service.ts";
import { writeQuorumFile } from "./control_tree.ts";
import type { ToQuorum, ToServer } from "./messages.ts";
import { FsError } from "../../fs/io/errors.ts";
import { openQueue } from "./queues.ts";
import { ownSlot } from "./own_slot.ts";
import { guardedNetwork } from "./network.ts";
import { Question } from "./question.ts";
import { failure, runWorker } from "./worker.ts";

/** How often the control file `quorum/status` is written. */
const STATUS_MS = 1000;

/**
 * A proxy for the server in the server worker. `start` sets the state to "starting" at once, and
 * the worker's later states arrive in order.
 */
class RemoteServer implements ServerControl {
  state: ServerState = "down";
  onState: () => void = () => {};

  constructor(private readonly box: number) {}

  start(term: number, inherited: readonly bigint[], graceMs = 0): void {
    this.state = "starting";
    this.#send({ do: "start", term, inherited: inherited.map((rid) => rid.toString(16)), graceMs });
  }

  stop(): void {
    this.#send({ do: "stop" });
  }

  changed(state: ServerState): void {
    this.state = state;
    this.onState();
  }

  #send(message: ToServer): void {
    post(this.box, message);
  }
}

runWorker<ToQuorum>((context) => {
  const { init, reactor, gate, log, tell, knownDead } = context;
  const device = openDevice(init.metaPath, { write: true, gate });
  const server = new RemoteServer(init.serverBox);
  const slots = slotsOf(readSuperBlock(device).qconf, ownSlot(init.options));
  const keepaliveMs = init.options.tcpKeepaliveTimeoutMs;
  const tellServer = (message: ToServer) => post(init.serverBox, message);
  const report = new Question<Report>(() => tellServer({ do: "report" }));
  let health: Report["health"];
  const service: QuorumService = new QuorumService({
    reactor: guardedNetwork(context, { slots, onStranger: (from) => service.heardStranger(from) }),
    random: new SystemRandom(),
    device,
    queue: openQueue(context, device, "quorum"),
    fsid: init.fsid,
    slots,
    allowFrom: init.options.allowFrom,
    slot: init.options.quorumSlotNr,
    rid: init.rid,
    gate,
    heartbeatTimeoutMs: () => init.options.quorumHeartbeatTimeoutMs,
    deviceTimeoutMs: () => init.options.quorumDeviceTimeoutMs,
    hasAddress: () => hasAddress(slots[init.options.quorumSlotNr]!.addr),
    onLapses: (all) => {
      const lapses = all.map(({ rid, ms }) => ({ rid: rid.toString(16), ms }));
      tellServer({ do: "noteLapses", lapses });
    },
    server,
    report: () => report.ask(),
    knownDead,
    grace: graceOf(init.options.fenceBootWaitMs),
    log,
    onFenced: context.onFenced,
    onFailure: (e) => tell(failure(e)),
    onRejected: ({ errno, message }) => tell({ is: "refused", errno, message }),
  });
  // Test now that the server's port is usable, rather than when this member is elected.
  const own = slots[init.options.quorumSlotNr];
  if (own !== undefined && own !== null) reactor.listenTcp(own, { keepaliveMs }, () => {}).close();
  service.start();
  const name = mountName(init.fsid, init.rid);
  const showStatus = () => {
    writeQuorumFile(init.runtimeDir, name, "status", service.statusText());
    statusTimer = reactor.setTimer(STATUS_MS, showStatus);
  };
  let statusTimer = reactor.setTimer(0, showStatus);
  /**
   * Polls the slots while some are still open. A member that claims a slot later must get our
   * heartbeats before it concludes that there is no leader.
   */
  const watchSlots = async () => {
    try {
      if (!await service.lookAtSlots()) return;
    } catch (e) {
      if (!(e instanceof FsError)) throw e; // The next poll reads the super block again.
    }
    reactor.setTimer(STATUS_MS, watchSlots);
  };
  void watchSlots();
  tell({ is: "ready" });
  return (message) => {
    switch (message.do) {
      case "serverState":
        server.changed(message.state);
        break;
      case "fenced":
        service.fenced(BigInt(`0x${message.rid}`));
        break;
      case "leaderRefuses":
        service.leaderRefuses(message.slot);
        break;
      case "callRoll":
        void service.silentMembers().then((silent) => tellServer({ do: "rollCalled", silent }));
        break;
      case "slotGiven":
        service.takeSlots(message.slots);
        break;
      case "healthReported":
        health = message.health;
        break;
      case "reported":
        report.answered({ ...message.report, health });
        break;
      case "stop":
        reactor.clearTimer(statusTimer);
        service.stop().then(
          () => tell({ is: "left", accounted: service.accounted }),
          (e) => tell(failure(e)),
        );
        break;
    }
  };
});
