/** Faults that the campaign must find, each as one substitution in the program. */

export interface PlantedFault {
  readonly file: string;
  readonly right: string;
  readonly wrong: string;
  /** What the campaign says when it has found this fault, and not another. */
  readonly symptom: RegExp;
  /** The procedures and faults that lead there soonest. */
  readonly steps: readonly string[];
}

export const PLANTED_FAULTS: Record<string, PlantedFault> = {
  "hung-host-unseen": {
    file: "net/server/term.ts",
    right: "this.#guard(() => this.health.round());",
    wrong: "",
    symptom: /until status names the hung host/,
    steps: ["hangHost"],
  },
  "failed-fencing-forgotten": {
    file: "net/server/server.ts",
    right: "this.#failures.add(failure);",
    wrong: "void failure;",
    symptom: /status (names|forgets) the failed fencing/,
    steps: ["loseController"],
  },
  "closed-port-unseen": {
    file: "net/health/responder.ts",
    right: "unreachable |= 1 << slot",
    wrong: "unreachable = 0",
    symptom: /until status names the closed port/,
    steps: ["closedPort"],
  },
  "shutdown-kills-mount": {
    file: "packaging/scoutfs@.service",
    right: "KillMode=mixed",
    wrong: "KillMode=mixed\nKillSignal=SIGKILL",
    symptom: /files are lost|: fenced|did not end in good order: .*/,
    steps: ["poweroff", "reboot"],
  },
  "writers-give-up-waiting": {
    file: "fs/engine/write_throttle.ts",
    right: "if (pause === Infinity && this.#hopeless().length > 0) return await this.#refuse();",
    wrong: "if (pause === Infinity) return this.#end(next, noSpace());",
    symptom: /No space left on device|NT_STATUS_DISK_FULL|disk is full/,
    steps: ["loseBothTargets"],
  },
  "reader-never-tried-again": {
    file: "archive/transfer/stage/waits.ts",
    right: "now + (isDone ? afterServing : pause)",
    wrong: "now + (isDone ? afterServing : NaN)",
    symptom: /no end in \d+ s: .*/,
    steps: ["loseBothTargets"],
  },
  "reclaim-ignores-points": {
    file: "archive/upkeep/live_set.ts",
    right: 'this.#add(knownPieces(record.ino, xattrs, " in the catalog"));',
    wrong: "",
    symptom: /restore --at |\/then\//,
    steps: ["reclaimAndGoBack"],
  },
  "restore-takes-later-contents": {
    file: "archive/transfer/restore_plan/planner.ts",
    right: "time <= at && time > (this.point",
    wrong: "time > (this.point",
    symptom: /\/then\/\S* differs/,
    steps: ["reclaimAndGoBack"],
  },
  "restore-splits-hard-links": {
    file: "archive/transfer/restore_plan/plan.ts",
    right: "[inodeKeyOf(era, item)",
    wrong: "[`${escaped(path)} ${inodeKeyOf(era, item)}`",
    symptom: /lacks (\S+) .*inode=(\S+)[^]*has \1 .*inode=(?!\2 )/,
    steps: ["reclaimAndGoBack"],
  },
  "release-accepts-one-copy": {
    file: "archive/transfer/space/obstacle.ts",
    right: "const { info, rule, stamp } = file,",
    wrong: "file = { ...file, rule: file.rule && " +
      "{ ...file.rule, copies: file.rule.copies.slice(0, 1) } }; const { info, rule, stamp } = file,",
    symptom: /was released with one copy/,
    steps: ["loseBucket"],
  },
  "stage-skips-checksum": {
    file: "archive/transfer/read/piece.ts",
    right: " || (await hasher.finish()).sha256 !== sha256",
    wrong: "",
    symptom: /differ: (byte|char)/,
    steps: ["rot"],
  },
};

/** Returns the text of the fault's file with the fault in it. */
export function planted(
  checkout: string,
  { file, right, wrong }: Pick<PlantedFault, "file" | "right" | "wrong">,
): string {
  const parts = Deno.readTextFileSync(`${checkout}/${file}`).split(right);
  if (parts.length === 2) return parts.join(wrong);
  throw new Error(`${file} must have '${right}' once: bring planted_faults.ts up to date`);
}
