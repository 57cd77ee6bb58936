/** Which of the kernel's names the mount has dropped after a directory has moved. */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { KnownNames } from "../../../fs/fuse/known_names.ts";

const [OLD, NEW, JOB, FILE] = [10, 20, 30, 40], job = Buffer.from("job");

for (const prunes of [false, true]) {
  const withJob = () => {
    const names = new KnownNames({ prunes });
    names.set(OLD, job, JOB, true);
    return names;
  };

  Deno.test(`only the second lookup of a new name drops the old one (prunes: ${prunes})`, () => {
    const names = withJob();
    assert.deepEqual(names.takeOthers(NEW, job, JOB), []);
    names.set(NEW, job, JOB, true);
    assert.deepEqual(names.takeOthers(NEW, job, JOB), [{ dir: OLD, name: job }]);
    assert.deepEqual(names.takeOthers(NEW, job, JOB), []);
  });

  Deno.test(`an old name stays if it now leads to a file (prunes: ${prunes})`, () => {
    const names = withJob();
    names.set(NEW, job, JOB, true);
    names.set(OLD, job, FILE);
    assert.deepEqual(names.takeOthers(NEW, job, JOB), []);
  });

  Deno.test(`a rename within one parent drops nothing (prunes: ${prunes})`, () => {
    const names = withJob(), done = Buffer.from("done");
    names.set(OLD, done, JOB, true);
    assert.deepEqual(names.takeOthers(OLD, done, JOB), []);
  });
}
