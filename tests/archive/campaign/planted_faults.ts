/** Faults that the campaign must find, each as one substitution in the program. */

export interface PlantedFault {
  readonly file: string;
  readonly right: string;
  readonly wrong: string;
  /** What the campaign says when it has found this fault, and not another. */
  readonly symptom: RegExp;
}

export const PLANTED_FAULTS: Record<string, PlantedFault> = {
  "reclaim-ignores-points": {
    file: "archive/verify/live_set.ts",
    right: 'this.#add(knownPieces(record.ino, xattrs, " in the catalog"));',
    wrong: "",
    symptom: /restore --at .* exit status 1|readfile '.*\/then\//,
  },
  "restore-takes-later-contents": {
    file: "archive/restore/planner.ts",
    right: "time <= at && time > (this.point",
    wrong: "time > (this.point",
    symptom: /in then:/,
  },
  "restore-splits-hard-links": {
    file: "archive/restore/plan.ts",
    right: "item && inodeKeyOf(era, item)",
    wrong: "item && `${escaped(path)} ${inodeKeyOf(era, item)}`",
    symptom: /is \{.*"inode":("[^"]*").*should be \{.*"inode":(?!\1)/,
  },
  "release-accepts-one-copy": {
    file: "archive/space/release.ts",
    right: "proofs.doubtOf(file)",
    wrong: "proofs.doubtOf({ ...file, verdict: { ...verdict, copies: [verdict.copies[0]] } })",
    symptom: /was released with one copy/,
  },
  "stage-skips-checksum": {
    file: "archive/read/piece.ts",
    right: " || (await hasher.finish()).sha256 !== sha256",
    wrong: "",
    symptom: /has wrong contents/,
  },
};

/** Returns the text of the fault's file with the fault in it. */
export function planted(
  checkout: string,
  { file, right, wrong }: Omit<PlantedFault, "symptom">,
): string {
  const parts = Deno.readTextFileSync(`${checkout}/${file}`).split(right);
  if (parts.length === 2) return parts.join(wrong);
  throw new Error(`${file} must have '${right}' once: bring planted_faults.ts up to date`);
}
