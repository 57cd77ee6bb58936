/** Formats the lines of `scoutfs archive status` that describe the agents. */

import type { AgentStatus } from "../../archive/stored/state/roster.ts";
import { durationText } from "./progress.ts";

function agentText({ host, pid, lastSeen }: AgentStatus): string {
  const seen = lastSeen === null
    ? ""
    : `, seen ${durationText(Math.max(0, Date.now() - lastSeen))} ago`;
  return `${host}, pid ${pid}${seen}`;
}

function rowsOf(agent: AgentStatus): string[][] {
  const { role, alerts, waitingSince } = agent;
  const waited = durationText(Math.max(0, Date.now() - (waitingSince ?? 0)));
  return [
    [role, agentText(agent)],
    ...(alerts ?? []).map((line) => ["  alert", line]),
    ...waitingSince === null ? [] : [["  longest wait", waited]],
  ];
}

export function agentRows(agents: readonly AgentStatus[]): string[][] {
  const rows = agents.flatMap(rowsOf);
  if (agents.length === 0) {
    return [["keeper", "none: no agent runs, so readers of offline files wait"]];
  }
  if (agents[0].role === "keeper") return rows;
  return [["keeper", "none: no agent copies or releases"], ...rows];
}
