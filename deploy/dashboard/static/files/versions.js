// The versions of a path in snapshots.

import { get } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count, time } from "../lib/format.js";
import { table } from "../lib/table.js";
import { badge, button, card, empty, errorBox, name } from "../lib/widgets.js";
import { downloadButton, fileLink, sizeText } from "./parts.js";
import { readOnlyHint, snapshotButton } from "./restores.js";

const ROWS_AT_FIRST = 10;

function columnsOf(place, exists) {
  const older = (row) => row.older > 0 && `; also in ${count(row.older, "older snapshot")}`;
  const title = (row) => [
    h("a", { href: fileLink(place, row.path) }, name(row.snapshot)),
    row.is_current && [" ", badge("good", "Current")],
    h("div", {}, h("small", {}, "of ", name(row.directory), older(row))),
  ];
  const actions = (row) => [
    row.kind === "file" && downloadButton(place, row.path),
    snapshotButton(place, row, exists),
  ];
  return [
    { title: "Snapshot", cell: title },
    { title: "Created", cell: (row) => time(row.created_ns) },
    { title: "Modified", cell: (row) => time(row.modified_ns) },
    { title: "Size", numeric: true, cell: sizeText },
    { cell: actions },
  ];
}

/** A card that loads by itself. `exists`: the path exists in the live tree. */
export function versionsCard(place, exists, signal) {
  const content = h("div", { class: "stack" }, empty("Loading…"));
  let [rows, next, denied, isExpanded] = [[], 0, 0, false];

  async function load() {
    try {
      const page = await get("/api/files/versions", { ...place, skip: next }, signal);
      [rows, next, denied] = [[...rows, ...page.versions], page.next, denied + page.denied];
      draw();
    } catch (error) {
      render(content, errorBox(error));
    }
  }

  let loading = null;
  function showMore() {
    const hasHidden = !isExpanded && rows.length > ROWS_AT_FIRST;
    isExpanded = true;
    if (hasHidden) draw();
    else loading ??= load().finally(() => (loading = null));
  }

  function draw() {
    const shown = isExpanded ? rows : rows.slice(0, ROWS_AT_FIRST);
    const nothing = next === null ? "No snapshot contains this path." : "No recent snapshot contains this path.";
    render(
      content,
      shown.length
        ? table({ label: "versions", columns: columnsOf(place, exists), rows: shown, key: (row) => row.path })
        : empty(nothing),
      (shown.length < rows.length || next !== null) && h("p", {}, button("Show older versions", showMore, "small")),
      denied > 0 && h("small", {}, "The user who started the dashboard may not read all snapshots above this path."),
      shown.length > 0 && readOnlyHint(),
    );
  }

  load();
  return card("Versions in snapshots", content);
}
