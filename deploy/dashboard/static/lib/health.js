// The health of the cluster in a few words.

import { count } from "./format.js";

/** {tone, text} for an event of the feed `status`. */
export function healthOf({ value: status, error, lost, paused }) {
  if (paused) return { tone: "plain", text: "Paused" };
  if (error) return { tone: "bad", text: lost ? "Disconnected" : "No answer" };
  if (status.alerts.some((alert) => alert.name === "NO_ACCESS")) return { tone: "bad", text: "No access" };
  if (!status.reachable) return { tone: "bad", text: "Unreachable" };
  if (status.healthy) return { tone: "good", text: "Healthy" };
  const hasError = status.alerts.some((alert) => alert.severity === "error");
  return { tone: hasError ? "bad" : "warn", text: count(status.problems.length, "problem") };
}
