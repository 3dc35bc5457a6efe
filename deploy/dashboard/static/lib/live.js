// The feeds of the server (feeds.py), over one stream of server-sent events for each tab.
//
// EventSource cannot send the secret in a header, so the stream is read with fetch. A browser opens
// only six connections to one server. A hidden tab therefore closes its stream, and if more than
// STREAMS_MAX tabs are visible, the others poll.

import { request } from "./api.js";
import { h, render } from "./dom.js";
import { freshnessBox } from "./freshness.js";
import { withQuery } from "./urls.js";
import { notice, sentence } from "./widgets.js";

const STREAMS_MAX = 3;
const SILENCE_MAX_MS = 7000;
const RETRY_MS = 1500; // shorter than LINGER_S in feeds.py
const LOST = "the connection to the dashboard's server is lost: check that `tidefs dashboard` still runs";
const DISCONNECTED = "this page is disconnected";
const PAUSED = "updates were paused while this tab was hidden";

const listeners = new Set();
const latest = new Map();
/** When the server has last sent or confirmed the value of each feed. */
const readAt = new Map();
let attempt = null;

/** Calls `onEvent({value})` for each value of a feed, until `signal` aborts. `onEvent({error})` means
 *  that the previous value is out of date; `lost` or `paused` is set if the cluster is not the cause. */
export function listen(feed, onEvent, signal) {
  if (signal?.aborted) return;
  const listener = { feed, onEvent };
  listeners.add(listener);
  signal?.addEventListener("abort", () => {
    listeners.delete(listener);
    attempt.abort();
  });
  if (latest.has(feed)) onEvent(latest.get(feed));
  if (attempt) attempt.abort();
  else run();
}

/** Wraps `content` in a freshnessBox, and calls `update(value)` for each value of a feed. */
export function liveBox(feed, signal, content, update) {
  const box = freshnessBox(content, signal, (reason) => h("div", { role: "status" }, notice("warn", reason)));
  let hasValue = false;
  const onEvent = ({ value, error, lost, paused, pause_s }) => {
    if (paused) return box.paused();
    if (error) return box.failed(hasValue ? readAt.get(feed) : null, lost && hasValue ? DISCONNECTED : error);
    hasValue = true;
    box.current(pause_s);
    update(value);
  };
  listen(feed, onEvent, signal);
  box.element.dataset.feed = feed;
  return box.element;
}

/** For the columns that a second feed adds to a list: calls `update(value)`, with null while the value
 *  is not known. Returns an element that then says why `subject` is missing. */
export function liveColumns(feed, signal, subject, update) {
  const note = h("small", { "data-feed": feed });
  const onEvent = ({ value = null, error, lost, paused }) => {
    render(note, error && !lost && !paused && sentence(`${subject}: ${error}`));
    if (!lost && !paused) update(value);
  };
  listen(feed, onEvent, signal);
  return note;
}

function deliver(feed, event) {
  latest.set(feed, event);
  if (!event.error) readAt.set(feed, Date.now());
  for (const listener of [...listeners]) {
    try {
      if (listener.feed === feed) listener.onEvent(event);
    } catch (error) {
      reportError(error);
    }
  }
}

/** Receives events for ever. `attempt.abort()` starts anew, with the feeds that are then wanted. */
async function run() {
  for (;;) {
    const { signal } = (attempt = new AbortController());
    const feeds = [...new Set([...listeners].map((listener) => listener.feed))];
    for (const feed of latest.keys()) if (!feeds.includes(feed)) latest.delete(feed);
    const fail = (event) => feeds.forEach((feed) => deliver(feed, event));
    try {
      if (document.hidden) fail({ error: PAUSED, paused: true });
      else await receive(feeds, signal);
    } catch (error) {
      if (!signal.aborted) fail({ error: error.status ? error.message : LOST, lost: true });
    }
    await new Promise((resolve) => {
      signal.addEventListener("abort", () => setTimeout(resolve));
      setTimeout(resolve, signal.aborted ? 0 : RETRY_MS);
    });
  }
}

async function receive(feeds, signal) {
  const stream = async (lock) => {
    if (!lock) return;
    await read({ feeds }, signal);
    throw new Error("a stream has no end");
  };
  try {
    for (let slot = 0; slot < STREAMS_MAX; slot++) {
      await navigator.locks.request(`stream ${slot}`, { ifAvailable: true }, stream);
    }
  } catch (error) {
    if (error.name !== "SecurityError") throw error; // a browser that forbids storage has no locks
  }
  await read({ feeds, once: 1 }, signal);
}

async function read(parameters, outer) {
  const silence = new AbortController();
  let timer;
  const expectMore = () => {
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(), SILENCE_MAX_MS);
  };
  expectMore();
  const signal = AbortSignal.any([outer, silence.signal]);
  const response = await request(withQuery("/api/events", parameters), { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  for (let part; !(part = await reader.read()).done;) {
    expectMore();
    const events = (unfinished + part.value).split("\n\n");
    unfinished = events.pop();
    for (const event of events) {
      const [, feed, data] = event.match(/^event: (.*)\ndata: (.*)$/) ?? [];
      if (feed) deliver(feed, JSON.parse(data));
      const [, repeated] = event.match(/^: (.*)$/) ?? [];
      if (latest.has(repeated) && !latest.get(repeated).error) readAt.set(repeated, Date.now());
    }
  }
}

document.addEventListener("visibilitychange", () => attempt?.abort());
