// Repeats the requests of a page whose values no other tab shares.

import { freshnessBox } from "./freshness.js";
import { listen } from "./live.js";

const PAUSES_S = [2, 5, 10, 30, 60];
/** Lower than in feeds.py: most of the time of a request is spent on opening its connection. */
const PAUSE_PER_QUERY = 10;
const LATE_MS = 3000;
const LATE = "the cluster has not answered yet";
const OUTAGE_STATUSES = [undefined, 503, 504];
const RETRY_S = 2;
const REFUSED_RETRY_S = 15;

/** Calls `await query(isRequested)` until `signal` aborts: the less often the longer it takes, at once
 *  when an outage begins or ends, and not while the tab is hidden. Returns a function that requests
 *  a call now, and resolves after it. */
export function poll(query, signal, { onValue, onError } = {}) {
  let [timer, previousMs, queue] = [0, 0, Promise.resolve()];

  async function attempt(isRequested) {
    clearTimeout(timer);
    if (signal.aborted || document.hidden) return;
    const began = performance.now();
    const lateness = setTimeout(() => onError?.(LATE, true), LATE_MS + previousMs);
    let pauseS;
    try {
      const value = await query(isRequested);
      const tookMs = performance.now() - began;
      const wantedS = (PAUSE_PER_QUERY * Math.min(tookMs, previousMs)) / 1000;
      previousMs = tookMs;
      pauseS = PAUSES_S.find((one) => one >= wantedS) ?? PAUSES_S.at(-1);
      onValue?.(value, pauseS);
    } catch (error) {
      pauseS = OUTAGE_STATUSES.includes(error.status) ? RETRY_S : REFUSED_RETRY_S;
      if (!signal.aborted) onError?.(error.message, false);
    }
    clearTimeout(lateness);
    timer = setTimeout(() => enqueue(false), 1000 * pauseS);
  }

  const enqueue = (isRequested) => (queue = queue.then(() => attempt(isRequested)));
  let wasReachable = true;
  function onStatus({ value, paused }) {
    if (paused || wasReachable === Boolean(value?.reachable)) return;
    wasReachable = !wasReachable;
    enqueue(false);
  }
  listen("status", onStatus, signal);
  document.addEventListener("visibilitychange", () => enqueue(false), { signal });
  enqueue(false);
  return () => enqueue(true);
}

/** Like liveBox, with `poll`. `query` updates `content`. If it has left out newer values, it returns
 *  {reason, action} for `superseded` of the box. Returns {element, refresh}. */
export function polledBox(content, signal, query) {
  const box = freshnessBox(content, signal);
  let [readAt, hasFailed] = [null, false];
  function onValue(newer, pauseS) {
    hasFailed = false;
    if (newer) return box.superseded(readAt, newer.reason, newer.action);
    readAt = Date.now();
    box.current(pauseS);
  }
  function onError(reason, isLate) {
    if (isLate && (hasFailed || readAt === null)) return;
    hasFailed = true;
    box.failed(readAt, reason);
  }
  return { element: box.element, refresh: poll(query, signal, { onValue, onError }) };
}
