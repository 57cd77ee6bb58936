/** The guards of removing and releasing, each with the change that switches it off (guards.ts). */

export interface Guard {
  readonly file: string;
  /** The text that is the guard, and what takes its place. */
  readonly right: string;
  readonly wrong: string;
  /** The lives that miss it, if not those with mishaps, and how they then fail. */
  readonly life?: "plain" | "crowded";
  readonly harm?: RegExp;
  /** Of a guard that the lives do not reach: why not, and the test that holds it instead. */
  readonly instead?: { readonly why: string; readonly file: string; readonly test: string };
}

const GATE = "archive/upkeep/reclaim/gate.ts", PROOFS = "archive/transfer/space/proofs.ts";
const UNNEEDED = "archive/upkeep/reclaim/unneeded.ts";
const RELEASE = "archive/transfer/space/release.ts", GUARDS_TEST = "upkeep/reclaim/guards_test.ts";
const OBSTACLE = "archive/transfer/space/obstacle.ts";
/** Both the check and the volume spare open files, and forcing switches both off. */
const WRITERS_ARE_SPARED: Guard = {
  file: "archive/transfer/space/release_queue.ts",
  right: '"automatic")',
  wrong: '"forced")',
  life: "crowded",
};

export const GUARDS: Record<string, Guard> = {
  "silence-is-remembered": {
    file: "archive/base/liveness.ts",
    right: "this.#silence = error;",
    wrong: "",
    life: "plain",
    harm: /while \w is silent/,
  },
  "other-rules-leave-marks": {
    file: "archive/stored/state/rules.ts",
    right: "if (scan === null || isOfRules(",
    wrong: "if (true || isOfRules(",
    life: "plain",
    harm: /a full scan has found work/,
  },
  "small-saves-are-no-progress": {
    file: "archive/agent/blocked_writers.ts",
    right: "longest.waitedMs >= BLOCKED_MS",
    wrong: "false",
    life: "crowded",
    harm: /does not end/,
  },
  "others-prolong-no-wait": {
    file: "archive/transfer/stage/room_wait.ts",
    right: 'prospect.kind === "coming" && await this.#isCopying(agent)',
    wrong: "agent.progress.stampedFiles > 0",
    life: "crowded",
    harm: /has outlasted its deadline/,
  },
  "no-saving-up-in-vain": {
    file: "archive/transfer/space/room.ts",
    right: "await outlookFor(agent, need)",
    wrong:
      'freshReports(agent, state).length > 0 && state.forecast?.isComing ? { kind: "coming" } : ' +
      "await outlookFor(agent, need)",
    life: "crowded",
    harm: /has outlasted its deadline|save up room in vain/,
  },
  "only-own-outages-count": {
    file: "archive/agent/forecaster.ts",
    right: "const isOutage = this.#found",
    wrong:
      "const isOutage = agent.targets.keys().some((name) => agent.destinations.isFailing(name)) || this.#found",
    life: "crowded",
    harm: /a wrong answer/,
  },
  "other-versions-are-tried": {
    file: "archive/transfer/read/fetch.ts",
    right: "...ofAnyVersion ?",
    wrong: "...false ?",
    harm: /not repaired from its other versions/,
  },
  "duplicates-are-read": {
    file: UNNEEDED,
    right: "path = await repointFiles",
    wrong: "path = false && await repointFiles",
  },
  "drained-copy-is-read": { file: GATE, right: "isRead ? undefined : read", wrong: "undefined" },
  "copies-are-verified": {
    file: OBSTACLE,
    right: "if (reason !== null) {",
    wrong: "if (reason !== null) return null; if (reason) {",
  },
  "copies-are-there": {
    file: PROOFS,
    right: "await doubtAbout(this.copies, name, record!)",
    wrong: "null",
    instead: {
      why:
        "their packs vanish only when a whole target goes back or is lost, and seldom just before a release",
      file: "agent/invariants_test.ts",
      test: "no release when a copy has vanished",
    },
  },
  "shared-chunks-are-read": {
    file: OBSTACLE,
    right: "await proofs.readShared(file)",
    wrong: "null",
  },
  "sole-copies-are-read": {
    file: "archive/transfer/space/rereads.ts",
    right: "!wasRead(records[i])",
    wrong: "false",
    life: "plain",
    harm: /solo\/rots/,
  },
  "pins-hold": { file: OBSTACLE, right: "(await this.#pins())(info)", wrong: "[]" },
  "mapped-files-stay": { ...WRITERS_ARE_SPARED, harm: /a mapped file was released/ },
  "open-logs-stay": { ...WRITERS_ARE_SPARED, harm: /an open log was released/ },
  "late-opens-are-seen": {
    file: RELEASE,
    right: 'isUnforced = check.purpose !== "forced"',
    wrong: "isUnforced = false",
    life: "crowded",
    harm: /just opened was released/,
  },
  "reservations-stay": {
    file: "archive/transfer/space/preallocation.ts",
    right: "sparesWriters: true",
    wrong: "sparesWriters: false",
    instead: {
      why: "no file is opened just as the space behind its end is freed",
      file: "transfer/space/preallocation_test.ts",
      test: "a file that is open for writing keeps its reservation",
    },
  },
  "later-edition-is-read": {
    file: UNNEEDED,
    right: " await requireEdition(gate, inventory, replacedBy);",
    wrong: ";",
    instead: {
      why: "they seldom have rot in a new edition before the old one goes",
      file: "upkeep/reclaim/repack_test.ts",
      test: "the old edition stays while the new one is damaged",
    },
  },
  "stamped-packs-stay": {
    file: UNNEEDED,
    right: "volume, mark.id)) return null;",
    wrong: "volume, mark.id));",
    instead: {
      why: "no file gets a stamp of an unused pack during a pass",
      file: GUARDS_TEST,
      test: "a file that no point has keeps its pack",
    },
  },
  "unmarked-packs-stay": {
    file: UNNEEDED,
    right: "beginRemoving(mark)) return null;",
    wrong: "beginRemoving(mark));",
    instead: { why: "no restore runs beside a pass", file: GUARDS_TEST, test: "a restore pardons" },
  },
  "term-is-checked": {
    file: GATE,
    right: "await this.term?.require();",
    wrong: "",
    instead: { why: "they have one keeper", file: GUARDS_TEST, test: "a keeper stops removing" },
  },
  "owner-is-checked": {
    file: GATE,
    right: "await requireOwned(archive, name)",
    wrong: "await archive.home.get(`target.${name}`)",
    instead: {
      why: "no second volume adopts a target during a pass",
      file: GUARDS_TEST,
      test: "a keeper stops removing",
    },
  },
  "recorded-copies-stay": {
    file: GATE,
    right: "record !== null && inventory.copies.belongs(from, record)",
    wrong: "false",
    instead: {
      why: "no agent with an old configuration runs beside a drain",
      file: "upkeep/reclaim/drain_test.ts",
      test: "a copy that an agent puts back",
    },
  },
  "targets-are-ours": {
    file: OBSTACLE,
    right: "if (reached instanceof FsError) {",
    wrong: "if (false) {",
    instead: {
      why: "the check of each copy also stops at a target that is away, and no snapshot releases",
      file: "agent/invariants_test.ts",
      test: "a snapshot of the volume neither stores packs nor releases",
    },
  },
  "damage-holds": {
    file: OBSTACLE,
    right: "if (isDamaged(info)) return",
    wrong: "if (false) return",
    instead: {
      why: "such a release loses only the damaged bytes, which their oracle does not ask for",
      file: "upkeep/reclaim/contents_test.ts",
      test: "a file that was misread once",
    },
  },
  "rules-hold": {
    file: OBSTACLE,
    right: "if (rule?.release === false &&",
    wrong: "if (false &&",
    instead: {
      why: "none of their rules has release = false",
      file: "agent/pins_test.ts",
      test: "force overrides pins and rules",
    },
  },
};
