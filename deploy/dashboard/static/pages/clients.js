// The Clients page: the sessions of mounts and programs, with their traffic.

import { post, session } from "../lib/api.js";
import { ask, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { decimal, duration, number, size } from "../lib/format.js";
import { liveBox, liveColumns } from "../lib/live.js";
import { pagedTable } from "../lib/table.js";
import { badge, button, card, facts, heading, name } from "../lib/widgets.js";

const TONES = { connected: "good", disconnected: "warn", silent: "warn", ending: "bad" };
const AFTERWARDS =
  "A running mount opens a new session. If the client does not answer, the eviction lasts until its session lease ends.";

/** A process on a host, for a session or a lock. */
export const processOf = (one) => [h("strong", {}, name(one.host)), " ", h("small", {}, `pid ${one.pid}`)];

/** The column with a button that evicts the session of a row; none in a read-only dashboard. */
export function evictionColumns() {
  const cell = (one) =>
    button("Evict", () => evict(one), "small danger", { "aria-label": `Evict session ${one.session}` });
  return session.allow_changes ? [{ cell }] : [];
}

function evict(one) {
  const action = async (values, yes) => {
    await post("/api/clients/evict", { session: one.session, yes });
    toast(`evicted session ${one.session}`);
  };
  const content = [
    facts([
      ["Host", name(one.host)],
      ["Process", one.pid],
    ]),
    h("p", {}, AFTERWARDS),
  ];
  ask({ title: `Evict session ${one.session}?`, content, confirm: "Evict", danger: true, action });
}

/** The columns with the figures of `tidefs top`. `traffic()` has the rates of the active sessions, or null. */
function trafficColumns(traffic) {
  const column = (title, keys, format) => {
    const value = (one) => keys.reduce((sum, key) => sum + (traffic()?.get(one.session)?.[key] ?? 0), 0);
    const rate = (one) => h("span", { class: !value(one) && "faint" }, `${format(value(one))}/s`);
    return { title, numeric: true, cell: (one) => (traffic() ? rate(one) : "–"), value };
  };
  return [
    column("Read", ["read_bytes_per_s"], size),
    column("Written", ["written_bytes_per_s"], size),
    column("Operations", ["metadata_ops_per_s", "data_ops_per_s"], decimal),
  ];
}

export function show(root, parameters, signal) {
  let traffic = null;
  const numeric = (title, key, format = number) => ({
    title,
    numeric: true,
    cell: (one) => format(one[key]),
    value: (one) => one[key],
  });
  const addressOf = (one) => [
    one.access && [badge("plain", name(one.access)), " "],
    name(one.address.replace(/^tcp:/, "").replace(/^unix:.*/s, "Unix socket")),
  ];
  const clientOf = (one) => [processOf(one), h("div", {}, h("small", {}, addressOf(one)))];
  const stateOf = (one) => [
    badge(TONES[one.state], one.state),
    one.silent && h("div", {}, h("small", {}, `holds ${size(one.held_bytes)}`)),
  ];
  const columns = [
    { title: "Client", cell: clientOf, value: (one) => `${one.host} ${one.pid} ${one.access} ${one.address}` },
    { title: "Session", cell: (one) => one.session, value: (one) => String(one.session) },
    { title: "State", cell: stateOf, value: (one) => one.state },
    ...trafficColumns(() => traffic),
    { title: "Release", cell: (one) => one.release || "–", value: (one) => one.release },
    numeric("Age", "age_ms", duration),
    numeric("Idle", "idle_ms", duration),
    { ...numeric("Leases", "leases"), cell: (one) => (one.caches ? number(one.leases) : "–") },
    numeric("Locks", "locks"),
    numeric("Open files", "open_files"),
    ...evictionColumns(),
  ];
  const nothing = "No mount or program has a session.";
  const list = pagedTable({ label: "clients", columns, key: (one) => one.session, nothing, filter: parameters.filter });
  const note = liveColumns("activity", signal, "the traffic is not known", (activity) => {
    traffic = activity && new Map(activity.clients.map((rates) => [rates.session, rates]));
    list.draw();
  });
  root.append(heading("Clients"), liveBox("clients", signal, [card(null, list.element), note], list.update));
}
