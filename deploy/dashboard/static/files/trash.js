// The page Trash: #/trash?volume=NAME&path=PATH&skip=COUNT.

import { get } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count, number, size, time } from "../lib/format.js";
import { polledBox } from "../lib/polling.js";
import { table } from "../lib/table.js";
import { link } from "../lib/urls.js";
import { badge, button, card, empty, heading, name, notice, sentence } from "../lib/widgets.js";
import { breadcrumbs, downloadButton, entryLink, fileLink, locationBar, pageLinks, placeOf } from "./parts.js";
import { readOnlyHint, restoreList, trashButton } from "./restores.js";

const SCOPE =
  "each volume has its own trash, and the whole tree omits detached volumes. The page Volumes shows the retention.";
const CHANGED = "the trash has changed, and is too large to search automatically.";
const LIMITED = "a machine that was enrolled with `--path` cannot read the trash: ask an administrator.";

function columnsOf(place) {
  // A deleted directory leads to its deleted entries, which can be restored one by one.
  const href = (row) =>
    row.directory && row.path !== place.path
      ? link("trash", { ...place, path: row.path })
      : fileLink(place, row.in_trash);
  const title = (row) => [
    entryLink(href(row), row.directory ? "directory" : "file", row.path),
    row.replaced && [" ", badge("plain", "replaced")],
  ];
  const actions = (row) => [row.regular_file && downloadButton(place, row.in_trash), trashButton(place, row)];
  return [
    { title: "Original path", cell: title },
    { title: "Deleted", cell: (row) => time(row.deleted_ns) },
    { title: "Deleted by", cell: (row) => name(row.deleter_name || String(row.deleter ?? "")) },
    { title: "Size", numeric: true, cell: (row) => !row.directory && size(row.size_bytes) },
    { cell: actions },
  ];
}

function contentOf(place, { entries, older, denied, unindexed, hidden }, skip) {
  const [rows, end] = [entries.toReversed(), skip + entries.length];
  const pager = pageLinks(
    `${number(skip + 1)}–${number(end)} of ${number(end + older)}, the newest first`,
    ["Newest", skip > 0 && link("trash", place)],
    ["Older", older > 0 && link("trash", { ...place, skip: end })],
  );
  const refused = `the user who started the dashboard may not list ${count(denied.length, "directory", "directories")}.`;
  const released = (path) => h("p", {}, entryLink(fileLink(place, path), "directory", path));
  return [
    denied.length > 0 && notice("warn", refused),
    hidden.length > 0 &&
      notice("info", [
        h("p", {}, "This machine may not know the paths of these volumes, so their trash is listed apart:"),
        hidden.map((volume) => h("p", {}, h("a", { href: link("trash", { volume }) }, name(volume)))),
      ]),
    unindexed.length > 0 &&
      notice("info", [
        h("p", {}, "Release 0.2 has deleted further files; restore them on a mount:"),
        unindexed.map(released),
      ]),
    card(
      null,
      h("div", { class: "stack" }, [
        (skip > 0 || older > 0) && pager,
        rows.length
          ? table({ label: "deleted files", columns: columnsOf(place), rows, key: (row) => row.in_trash })
          : empty("The trash has nothing at or below this path."),
        h("small", {}, sentence(SCOPE)),
        !rows.length && h("small", {}, sentence(LIMITED)),
        rows.length > 0 && readOnlyHint(),
      ]),
    ),
  ];
}

export function show(root, parameters, signal) {
  const [place, skip] = [placeOf(parameters), parameters.skip || null];
  const content = h("div", { class: "files" }, empty("Loading…"));
  let shown = null;

  async function load(isRequested) {
    const check = shown?.is_large && !isRequested ? 1 : null;
    const found = await get("/api/files/trash", { ...place, skip, known: shown?.version, check }, signal);
    if (found.entries) render(content, contentOf(place, (shown = found), Number(skip)));
    return found.version !== shown.version && { reason: CHANGED, action: () => button("Update", refresh, "small") };
  }

  const { element, refresh } = polledBox(content, signal, load);
  root.append(
    heading("Trash", locationBar("trash", place, signal)),
    restoreList(refresh, signal),
    breadcrumbs("trash", place),
    element,
  );
}
