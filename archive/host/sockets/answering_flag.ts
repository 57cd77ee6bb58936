/** A module of its own, since every command loads it and must not load the agent with it. */

/** Set for the process that answers a user for the agent (question_server.ts). */
export const ANSWERING = "SCOUTFS_ANSWERING";
