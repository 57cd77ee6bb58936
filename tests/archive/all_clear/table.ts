/**
 * The table that puts each all-clear against the questions that find false ones. An all-clear is an
 * answer on which somebody destroys something or walks away. Each has a test file in this folder.
 */

import assert from "node:assert/strict";

const QUESTIONS = {
  nothing: "there is no input",
  names: "one thing has two names, or one name two things",
  meanwhile: "something changes meanwhile",
  undone: "a change is undone before anybody has looked",
  twoAtOnce: "two things happen at once",
  trickle: "other work trickles beside it",
  slow: "a part is slow, not dead",
  host: "the host restarts or fails",
  advice: "the message's advice is followed",
};

/** Declares a test with that title: `Deno.test`, or a helper such as `adminTest`. */
type Declare<Case> = (title: string, body: Case) => unknown;

/** For each question, its cases by their titles, or the reason why it does not apply. */
type Row<Case> = Record<keyof typeof QUESTIONS, Record<string, Case> | string>;

/** Declares the tests of one answer. A question that is left out is a failure. */
export function allClear<Case>(answer: string, declare: Declare<Case>, row: Row<Case>): void {
  assert.deepEqual(Object.keys(row).sort(), Object.keys(QUESTIONS).sort());
  for (const [question, words] of Object.entries(QUESTIONS)) {
    const cases = row[question as keyof typeof QUESTIONS];
    if (typeof cases === "string") continue;
    assert.notDeepEqual(cases, {}, `${answer}: no case in which ${words}`);
    for (const [title, body] of Object.entries(cases)) {
      declare(`"${answer}" when ${words}: ${title}`, body);
    }
  }
}
