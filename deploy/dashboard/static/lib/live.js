// The feeds of the server (feeds.py), over one stream of server-sent events for each tab.
//
// EventSource cannot send the secret in a header, so the stream is read with fetch. A hidden tab
// closes its stream: it then costs the cluster nothing, and occupies none of the six connections
// that a browser opens to one server.

import { request } from "./api.js";
import { withQuery } from "./urls.js";

const SILENCE_MAX_MS = 7000;
const RETRY_MS = 1000;
const LOST = "the connection to the dashboard's server is lost: check that `tidefs dashboard` still runs";
const PAUSED = "updates were paused while this tab was hidden";

const listeners = new Set();
const latest = new Map();
let stream = new AbortController();
let opening;

/** Calls `onEvent({value})` for each value of a feed, until `signal` aborts. `onEvent({error})`
 *  means that the previous value is out of date; `lost` is then set if the server is the cause. */
export function listen(feed, onEvent, signal) {
  const listener = { feed, onEvent };
  listeners.add(listener);
  signal?.addEventListener("abort", () => {
    listeners.delete(listener);
    reopen();
  });
  if (latest.has(feed)) onEvent(latest.get(feed));
  reopen();
}

function deliver(feed, event) {
  latest.set(feed, event);
  for (const listener of [...listeners]) {
    try {
      if (listener.feed === feed) listener.onEvent(event);
    } catch (error) {
      reportError(error);
    }
  }
}

function reopen(delayMs = 0) {
  clearTimeout(opening);
  opening = setTimeout(open, delayMs);
}

async function open() {
  const previous = stream;
  const own = (stream = new AbortController());
  const feeds = [...new Set([...listeners].map((listener) => listener.feed))];
  for (const feed of latest.keys()) if (!feeds.includes(feed)) latest.delete(feed);
  if (document.hidden) {
    previous.abort();
    for (const feed of feeds) deliver(feed, { error: PAUSED, paused: true });
    return;
  }
  let error = LOST;
  try {
    await read(feeds, own, previous);
  } catch (failure) {
    if (failure.status) error = failure.message;
  }
  previous.abort();
  if (stream !== own) return;
  for (const feed of feeds) deliver(feed, { error, lost: true });
  reopen(RETRY_MS);
}

async function read(feeds, own, previous) {
  let silence;
  const expectMore = () => {
    clearTimeout(silence);
    silence = setTimeout(() => own.abort(), SILENCE_MAX_MS);
  };
  expectMore();
  const response = await request(withQuery("/api/events", { feeds }), { signal: own.signal });
  previous.abort(); // only now, so that the feeds of both streams continue to run
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let unfinished = "";
  for (let part; !(part = await reader.read()).done; ) {
    expectMore();
    const events = (unfinished + part.value).split("\n\n");
    unfinished = events.pop();
    for (const event of events) {
      const [, feed, data] = event.match(/^event: (.*)\ndata: (.*)$/) ?? [];
      if (feed) deliver(feed, JSON.parse(data));
    }
  }
}

document.addEventListener("visibilitychange", () => listeners.size && reopen());
