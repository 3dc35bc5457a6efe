// The Locks page: file locks, their holders and their waiters.

import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveBox } from "../lib/live.js";
import { pagedTable } from "../lib/table.js";
import { link } from "../lib/urls.js";
import { badge, card, heading, name } from "../lib/widgets.js";
import { evictionColumns, processOf } from "./clients.js";

function fileOf({ paths, inode }) {
  if (!paths.length) return h("span", { class: "faint" }, `inode ${inode}, without a path`);
  return paths.map((path) => h("div", {}, h("a", { href: link("files", { path }) }, name(path))));
}

/** The byte range, with an inclusive end. */
function rangeOf({ start, end }) {
  if (end === null) return start ? `from ${number(start)}` : "all";
  return `${number(start)}–${number(BigInt(end) - 1n)}`;
}

const silentState = (one) => (one.protected ? "held, silent, protected" : "held, silent");

function stateOf(one) {
  const { position, silent } = one;
  if (position) return badge("warn", `waiting, position ${position}`);
  return silent ? badge("warn", silentState(one)) : badge("good", "held");
}

const sessionOf = (one) => h("a", { href: link("clients", { filter: one.session }) }, one.session);

export function show(root, parameters, signal) {
  const columns = [
    { title: "File", cell: fileOf, value: (one) => one.paths.join(" ") },
    { title: "State", cell: stateOf, value: (one) => (one.silent ? silentState(one) : one.state) },
    { title: "Lock", cell: (one) => `${one.kind}, ${one.mode}`, value: (one) => `${one.kind} ${one.mode}` },
    { title: "Bytes", cell: rangeOf },
    { title: "Process", cell: processOf, value: (one) => `${one.host} ${one.pid}` },
    { title: "Session", cell: sessionOf, value: (one) => String(one.session) },
    { title: "Token", numeric: true, cell: (one) => one.token || "–" },
    ...evictionColumns(),
  ];
  const key = (one) => [one.inode, one.kind, one.session, one.owner, one.start].join(" ");
  const list = pagedTable({ label: "locks", columns, key, nothing: "No file is locked.", filter: parameters.filter });
  root.append(heading("Locks"), liveBox("locks", signal, card(null, list.element), list.update));
}
