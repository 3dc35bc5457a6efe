// The cards of the Overview page that show the metaservers, the chunkservers and the member clusters.

import { h } from "../lib/dom.js";
import { count, duration, number, size } from "../lib/format.js";
import { table } from "../lib/table.js";
import { link } from "../lib/urls.js";
import { badge, card, empty, meter, name, sentence } from "../lib/widgets.js";

const TONES = { leader: "info", follower: "plain", up: "good", down: "bad", unreachable: "bad" };
const MEMBER_TONES = { healthy: "good", unreachable: "bad", "wrong-cluster": "bad", dangling: "bad" };
const collator = new Intl.Collator("en", { numeric: true });

const stateBadge = (state, isInMaintenance) =>
  isInMaintenance ? badge("warn", `${state}, in maintenance`) : badge(TONES[state] ?? "warn", state);

export const titleOf = (server) => name(server.name || (server.id === "?" ? server.addresses[0] : server.id));

function scrubText({ age_ms: ageMs, percent, is_overdue: isOverdue }) {
  const text = ageMs === null ? `first scrub at ${percent} %` : `scrubbed ${duration(ageMs)} ago`;
  return isOverdue ? `${text}, overdue` : text;
}

export function metaservers({ members, term }) {
  const hasLeader = members.some((member) => member.role === "leader");
  const answers = (member) => member.role !== "down";
  const columns = [
    { title: "Member", cell: (one) => [h("strong", {}, titleOf(one)), " ", h("small", {}, name(one.host))] },
    { title: "Role", cell: (one) => stateBadge(one.role, one.in_maintenance) },
    { title: "Release", cell: (one) => one.release || "–" },
    { title: "Applied", numeric: true, cell: (one) => (answers(one) ? number(one.applied) : "–") },
    { title: "Lag", numeric: true, cell: (one) => (hasLeader && answers(one) ? number(one.lag) : "–") },
  ];
  const summary = hasLeader ? h("small", {}, `Raft term ${number(term)}`) : badge("bad", "No leader");
  return card(
    null,
    h("div", { class: "heading" }, h("h2", {}, "Metaservers"), summary),
    table({ label: "Metaservers", columns, rows: members, key: (one) => one.id }),
  );
}

export function chunkservers(status) {
  const { chunkservers: servers, domain_label: label } = status;
  const domains = Map.groupBy(servers, (one) =>
    one.domain ? `${label} ${one.domain}` : one.host && `host ${one.host}`,
  );
  const domain = (title) => {
    const inside = domains.get(title).toSorted((a, b) => collator.compare(a.name, b.name));
    return h(
      "div",
      { class: "domain", key: title },
      title && h("h3", {}, name(title)),
      inside.map((one) => chunkserver(one, status)),
    );
  };
  const titles = [...domains.keys()].sort(collator.compare);
  return card(
    "Chunkservers",
    servers.length ? h("div", { class: "domains" }, titles.map(domain)) : empty("No chunkserver is known."),
    status.domains_unknown && h("p", {}, h("small", {}, sentence(`racks are not shown: ${status.domains_unknown}`))),
  );
}

function chunkserver(server, status) {
  const { total_bytes: total, free_bytes: free } = server;
  const isMeasured = status.reachable && TONES[server.state] !== "bad" && total > 0;
  return h(
    "div",
    { class: "chunkserver", key: server.id },
    h(
      "div",
      { class: "heading" },
      h("strong", {}, titleOf(server)),
      stateBadge(server.state, status.in_maintenance.includes(server.id)),
    ),
    isMeasured && [
      meter(total - free, total, "Used space"),
      h("small", {}, `${size(free)} free, ${count(server.chunks, "chunk")}`),
    ],
    server.scrubs.map((scrub) => h("div", {}, h("small", { title: scrub.path }, scrubText(scrub)))),
    server.release && h("div", {}, h("small", {}, `release ${server.release}`)),
  );
}

export function memberClusters({ member_clusters: clusters }) {
  const stateOf = (one) => badge(MEMBER_TONES[one.state] ?? "warn", one.state.replace("-", " "));
  const referral = (one) =>
    h(
      "div",
      {},
      h("a", { href: link("volumes", { name: one.volume }) }, name(one.path || one.volume)),
      " ",
      h("small", {}, "volume ", name(one.member_volume)),
      " ",
      !["active", "unknown"].includes(one.state) && stateOf(one),
    );
  const columns = [
    { title: "Cluster", cell: (one) => h("strong", {}, name(one.source)) },
    { title: "Health", cell: stateOf },
    { title: "Referrals", cell: (one) => one.referrals.map(referral) },
  ];
  const [label, key] = ["Member clusters", (one) => one.referrals[0].volume];
  return clusters.length > 0 && card(label, table({ label, columns, rows: clusters, key }));
}
