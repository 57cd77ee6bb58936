/** Loaded before `scoutfs archive`: sets its clock back, to when a stored archive's holds were in force. */

const { now } = Date, behindMs = Number(Deno.env.get("SCOUTFS_CLOCK_BEHIND_MS"));
Date.now = () => now() - behindMs;
