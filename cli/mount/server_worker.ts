/**
 * The worker that runs the server while this member leads. The quorum worker starts and stops it.
 */

import "./any_cwd.ts";
import { errnoOf, FsError, StaleError } from "../../fs/io/errors.ts";
import { SystemRandom } from "../../fs/sys/clock.ts";
import { type BlockDevice, openDevice } from "../../fs/sys/device.ts";
import { post } from "../../fs/sys/mailbox.ts";
import { readSuperBlock } from "../../fs/volume/open.ts";
import { mountName } from "../../format/mount_name.ts";
import { slotsOf } from "../../net/quorum/blocks.ts";
import { Server } from "../../net/server/server.ts";
import { openServerStore } from "../../net/store/store.ts";
import { writeQuorumFile } from "./control_tree.ts";
import { recordFatalDamage } from "./fatal_damage.ts";
import { fenceAgentsOf, fenceHookOf } from "./fence_agents.ts";
import type { ToFs, ToQuorum, ToServer } from "./messages.ts";
import { ownSlot } from "./own_slot.ts";
import { guardedNetwork } from "./network.ts";
import { Question } from "./question.ts";
import { failure, runWorker } from "./worker.ts";
import { openQueue } from "./queues.ts";

runWorker<ToServer>((context) => {
  const { init, reactor, gate, counters, log, tell, knownDead } = context;
  const device = openDevice(init.metaPath, { write: true, gate });
  const data: BlockDevice = openDevice(init.dataPath, { write: true, gate });
  const queue = openQueue(context, device, "server");
  const dataQueue = openQueue(context, data, "discards");
  const random = new SystemRandom();
  const name = mountName(init.fsid, init.rid);
  const hook = fenceHookOf(context);
  const slots = slotsOf(readSuperBlock(device).qconf, ownSlot(init.options));
  const ownAddr = slots[init.options.quorumSlotNr]?.addr ?? 0;
  const fenceAgents = fenceAgentsOf(context, [device, data], hook, ownAddr);
  const tellQuorum = (message: ToQuorum) => post(init.quorumBox, message);
  const rollCall = new Question<number[]>(() => tellQuorum({ do: "callRoll" }));
  const server = new Server({
    reactor: guardedNetwork(context),
    device,
    queue,
    fsid: init.fsid,
    slots,
    allowFrom: init.options.allowFrom,
    slot: init.options.quorumSlotNr,
    rid: init.rid,
    gate,
    keepaliveMs: init.options.tcpKeepaliveTimeoutMs,
    evictMs: () => init.options.evictTimeoutMs,
    deviceTimeoutMs: () => init.options.quorumDeviceTimeoutMs,
    openStore: (superBuf, hooks) =>
      openServerStore(device, superBuf, {
        queue,
        random,
        cacheBytes: init.caches.serverCacheBytes,
        dataFillTarget: () => init.options.serverDataFillTarget,
        ...hooks,
        log,
        counters,
        // End the mount. The next leader would find the same damage, so no commit could ever
        // succeed.
        onDamage: (e) => {
          recordFatalDamage(context, data, e instanceof StaleError ? e.asDamage : e);
          tell(failure(new FsError(e.errno, `${e.message}; run fsck`)));
        },
        // Schedule with a timer, so that sockets are read between the steps of long work.
        schedule: (turn) => reactor.setTimer(0, turn),
        discards: { clock: reactor, dataQueue },
        dataDeviceSize: () => data.sizeNow(),
      }),
    keyring: context.keyring,
    silentMembers: () => rollCall.ask(),
    onSlotGiven: () => tellQuorum({ do: "slotGiven", slots }),
    fenceAgents,
    knownDead,
    log,
    onFenced: context.onFenced,
    onReclaimed: (rid) => {
      const message: ToQuorum = { do: "fenced", rid: rid.toString(16) };
      post(init.quorumBox, message);
    },
  });
  server.onStartFailed = (e) => {
    tell({ is: "serverFailed", errno: errnoOf(e), message: e instanceof Error ? e.message : "" });
  };
  server.onState = () => {
    // Write the file first. Once the quorum worker knows that the server is down, the mount may end
    // and remove its control files.
    writeQuorumFile(init.runtimeDir, name, "is_leader", server.state === "up" ? "1" : "0");
    const message: ToQuorum = { do: "serverState", state: server.state };
    post(init.quorumBox, message);
  };
  writeQuorumFile(init.runtimeDir, name, "is_leader", "0");
  return (message) => {
    if (message.do === "start") {
      counters.add("quorum_elected");
      server.start(
        message.term,
        message.inherited.map((rid) => BigInt(`0x${rid}`)),
        message.graceMs,
      );
    } else if (message.do === "handOver") {
      const answer: ToFs = { do: "handedOver" };
      void server.handOver().then(() => post(init.fsBox, answer));
    } else if (message.do === "rollCalled") {
      rollCall.answered(message.silent);
    } else if (message.do === "report") {
      const { health, ...report } = server.report();
      tellQuorum({ do: "healthReported", health });
      tellQuorum({ do: "reported", report });
    } else if (message.do === "noteLapses") {
      server.noteLapses(message.lapses.map(({ rid, ms }) => ({ rid: BigInt(`0x${rid}`), ms })));
    } else if (message.do === "standBy") {
      server.standBy(message.term);
    } else if (message.do === "retire") {
      server.retire();
      tell({ is: "retired" });
      void Promise.resolve(hook?.untilQuiet()).then(() => tell({ is: "fenceCommandsEnded" }));
    } else {
      server.stop();
    }
  };
});
