// The replicas and the clients of a regular file.

import { h } from "../lib/dom.js";
import { number, size } from "../lib/format.js";
import { table } from "../lib/table.js";
import { link } from "../lib/urls.js";
import { badge, card, empty, name, notice } from "../lib/widgets.js";
import { fileLink, pageLinks } from "./parts.js";

function replicaList({ replicas }) {
  if (!replicas.length) return badge("bad", "No reachable replica");
  const address = ({ addresses }) => addresses.find((one) => one.startsWith("tcp:"))?.slice(4) ?? addresses[0] ?? "";
  return replicas.map((one) => h("div", {}, name(one.host), " ", h("small", {}, name(address(one)))));
}

const CHUNK_COLUMNS = [
  { title: "Chunk", cell: (chunk) => [number(chunk.index), h("small", {}, ` at ${size(chunk.offset)}`)] },
  { title: "Size", numeric: true, cell: (chunk) => size(chunk.length) },
  { title: "Chunkservers", cell: replicaList },
];

function withoutChunks(file, isPart) {
  if (isPart) return "This range of the file has no chunks.";
  if (Number(file.occupied)) return "The file is small, so the metaservers store its data.";
  return Number(file.size) ? "The file is one hole, and occupies no space." : "The file is empty.";
}

export function replicasCard(place, file, after) {
  if (!file.is_readable) return card("Replicas", empty("The user who started the dashboard may not read this file."));
  const isPart = Boolean(after || file.next);
  const links = [
    ["First", after && fileLink(place, place.path)],
    ["Next", file.next && fileLink(place, place.path, { after: file.next })],
  ];
  return card(
    "Replicas",
    file.chunks.length
      ? h("div", { class: "chunks" }, table({ label: "chunks", columns: CHUNK_COLUMNS, rows: file.chunks }))
      : empty(withoutChunks(file, isPart)),
    isPart && pageLinks(`From chunk ${number(after ?? 0)}`, ...links),
  );
}

function leaseBadges({ lease, recalled }) {
  if (!lease) return h("span", { class: "faint" }, "None");
  const kind = lease === "write" ? badge("warn", "Write lease") : badge("info", "Read lease");
  return [kind, recalled && [" ", badge("plain", "being recalled")]];
}

const CLIENT_COLUMNS = [
  {
    title: "Client",
    cell: (one) => [
      h("a", { href: link("clients", { filter: one.session }) }, name(one.host)),
      h("small", {}, ` pid ${one.pid}`),
    ],
  },
  { title: "Lease", cell: leaseBadges },
  // The holder of a lease can open the file without a request.
  { title: "Open", cell: (one) => (one.open ? "Yes" : h("span", { class: "faint" }, "Not reported")) },
];

export function clientsCard(file) {
  if (!file.clients) return card("Caching clients", notice("info", file.no_clients));
  const hasWriter = file.clients.some((one) => one.lease === "write");
  return card(
    "Caching clients",
    file.clients.length
      ? table({ label: "clients", columns: CLIENT_COLUMNS, rows: file.clients })
      : empty("No client holds a lease on this file, or has it open."),
    hasWriter && h("p", {}, h("small", {}, "Opening this page has recalled the write lease, as ls -l does.")),
    h("p", {}, h("small", {}, "Mounts in mode nfs cache without a lease, and appear only while the file is open.")),
  );
}
