// The small parts of pages. A tone is "good", "warn", "bad", "info" or "plain".

import { h } from "./dom.js";
import { printable } from "./format.js";
import { icon } from "./icons.js";

/** The title of a page, with buttons at its right. */
export const heading = (title, ...actions) =>
  h("div", { class: "heading" }, h("h1", {}, title), h("div", { class: "actions" }, actions));

export const card = (title, ...children) => h("section", { class: "card" }, title && h("h2", {}, title), children);

export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/** Text that a user has chosen, such as a file name. */
export const name = (text) => h("bdi", { class: "name" }, printable(text));

export const empty = (text) => h("p", { class: "empty" }, text);

/** `kind` is "primary", "danger", "small" or several of them. */
export const button = (text, onclick, kind = "", attributes = {}) =>
  h("button", { type: "button", class: `button ${kind}`, onclick, ...attributes }, text);

/** A message of the server as a sentence; the parts between backticks are shown as code. */
export function sentence(text) {
  const parts = text.replace(/^[a-z]+(?=[ ,])/, (word) => word[0].toUpperCase() + word.slice(1)).split(/`([^`]*)`/);
  return parts.map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** A coloured box. `message` is a string for `sentence`, or nodes. */
export const notice = (tone, message) =>
  h(
    "div",
    { class: `notice ${tone}` },
    icon(tone),
    h("div", {}, typeof message === "string" ? sentence(message) : message),
  );

/** For a referral or a retained copy, a notice that says where the files are. Otherwise null. */
export function elsewhere({ state, member_cluster: cluster, member_volume: volume }) {
  if (state === "retained")
    return notice("info", "this is the retained copy of a moved volume. `tidefs mount --snapshot` reads its snapshots");
  if (state !== "referral") return null;
  const command = h("code", {}, "tidefs dashboard ", name(cluster));
  const what = ["This is a referral to volume ", name(volume), " of a member cluster."];
  return notice("info", h("p", {}, what, " To see its files, usage and settings, run ", command, "."));
}

export const errorBox = (error) => h("div", { role: "alert" }, notice("bad", error.message));

/** A list of [term, value] pairs. */
export const facts = (pairs) =>
  h(
    "dl",
    { class: "facts" },
    pairs.filter(Boolean).map(([term, value]) => h("div", {}, h("dt", {}, term), h("dd", {}, value))),
  );

/** An amount and its limit, with a bar. A limit of 0 means unlimited. */
export function usage(used, limit, format, label) {
  if (!Number(limit)) return format(used);
  const text = h("span", {}, format(used), " ", h("span", { class: "faint" }, `of ${format(limit)}`));
  return h("div", { class: "usage" }, text, meter(used, limit, label));
}

/** A bar for `used` of `total`. Without a tone, it changes its colour when it is nearly full. */
export function meter(used, total, label, tone) {
  const percent = Number(total) ? Math.min(100, (100 * used) / total) : 0;
  tone ??= percent >= 95 ? "bad" : percent >= 85 ? "warn" : "info";
  const attributes = {
    class: `meter ${tone}`,
    role: "meter",
    "aria-label": label,
    "aria-valuenow": Math.round(percent),
  };
  return h("div", attributes, h("span", { style: { width: `${percent}%` } }));
}
