/** Preloaded into the program, it puts a model library behind `st` and `mtx`: paths of drives end in 0 and 1. */

import { MtxChanger } from "../../../../../archive/stored/targets/tape/mtx.ts";
import { StDrive } from "../../../../../archive/stored/targets/tape/st.ts";
import { ModelLibrary } from "./library.ts";

const time = { now: Date.now, sleep: () => Promise.resolve() };
const library = new ModelLibrary(time, { barcodes: ["A01", "A02"], capacity: 2 ** 24, drives: 2 });
const { drives, changer } = library.host("", () => {}, new AbortController().signal);
const nrOf = ({ path }: StDrive) => Number(path.at(-1));
StDrive.prototype.lockName = function () {
  return `drive${nrOf(this)}`;
};
StDrive.prototype.identity = function () {
  return drives[nrOf(this)].identity();
};
StDrive.prototype.open = function () {
  return drives[nrOf(this)].open();
};
StDrive.prototype.isLoading = function () {
  return drives[nrOf(this)].isLoading();
};
Object.assign(MtxChanger.prototype, changer);
