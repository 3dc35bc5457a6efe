// The dialogs that start a restore, and the list of restores that run in the background.

import { get, post, session } from "../lib/api.js";
import { ask, field, toast } from "../lib/dialogs.js";
import { h, render } from "../lib/dom.js";
import { count, printable, size, time } from "../lib/format.js";
import { button, name, notice, sentence } from "../lib/widgets.js";
import { fileLink, nameOf, namesOf, parentOf, pathOf, typedPath } from "./parts.js";

const POLL_MS = 500;
const CHANGED = "tidefs-restore";
const NAME_BYTES_MAX = 255;

function outcome(job) {
  const linkTo = (path) => h("a", { href: fileLink(job, path) }, name(path));
  const target = linkTo(job.target);
  if (!job.names) return [target, " already equals that version."];
  return [
    `Restored ${count(job.names, "name")} at `,
    target,
    ".",
    job.previous && [" The previous state is in ", linkTo(job.previous), "."],
    job.earlier > 0 && ` ${count(job.earlier, "other deletion stays", "other deletions stay")} in the trash.`,
    job.skipped?.length > 0 &&
      ` Skipped ${count(job.skipped.length, "journal or temporary file", "journals or temporary files")},` +
        ` such as ${printable(job.skipped[0])}: restore one by its own row.`,
    job.confined?.length > 0 &&
      ` Closed ${count(job.confined.length, "name")} to other users, as the original directory was,` +
        ` such as ${printable(job.confined[0])}.`,
  ];
}

async function start(source, request) {
  const job = await post(`/api/files/restores/${source}`, request);
  if (job.state === "failed") throw new Error(printable(job.error));
  if (job.state === "done") toast(outcome(job));
  dispatchEvent(new CustomEvent(CHANGED, { detail: job }));
}

/** Another name beside `path`, with the same extension. */
function besides(path, label) {
  const [, stem, extension = ""] = nameOf(path).match(/^(.+?)(\.\w{1,8})?$/su);
  const characters = [...(namesOf(path).length ? `${stem}.${label}` : label)];
  while (new Blob([...characters, extension]).size > NAME_BYTES_MAX) characters.shift();
  return pathOf(parentOf(path), characters.join("") + extension);
}

/** The path that a user has typed in place of `proposed`. A relative one begins in the same directory. */
function targetPath(text, proposed) {
  const typed = typedPath(text, proposed);
  return text.startsWith("/") ? typed : pathOf(parentOf(proposed), typed);
}

function choice(value, title, hint, checked) {
  const input = h("input", { type: "radio", name: "how", value, checked });
  return h("label", { class: "radio" }, input, h("span", {}, h("strong", {}, title), h("small", {}, hint)));
}

/** `version` has directory, snapshot, entry and kind. `isTaken`: the original path exists. */
function askSnapshot(volume, version, isTaken) {
  const { directory, snapshot, entry } = version;
  const original = pathOf(directory, entry);
  const proposed = isTaken ? besides(original, `restored-${snapshot}`) : original;
  const replaced =
    version.kind === "directory"
      ? "Overwrites changed files, and removes newer ones. A new snapshot saves the current state first."
      : "A new snapshot saves the current version first.";
  const destination = field("to", "Restore as", { value: printable(proposed), required: true });
  const onchange = ({ target }) => {
    destination.hidden = destination.querySelector("input").disabled = target.value === "replace";
  };
  return ask({
    title: "Restore from a snapshot",
    confirm: "Restore",
    content: [
      h("p", {}, name(original), ", as it was in the snapshot ", name(snapshot), "."),
      isTaken &&
        h("div", { class: "stack", role: "radiogroup", "aria-label": "The current version", onchange }, [
          choice("keep", "Keep both", "Restores under another name, and changes no existing file.", true),
          choice("replace", "Replace the current version", replaced, false),
        ]),
      destination,
    ],
    action({ how, to }) {
      const replace = how === "replace";
      const target = replace ? original : targetPath(to, proposed);
      const other = target === original ? null : target;
      return start("snapshot", { volume, directory, snapshot, entry, replace, to: other });
    },
  });
}

function askTrash(volume, { path, in_trash, deleted_ns, replaced }) {
  const proposed = replaced ? besides(path, "restored") : path;
  return ask({
    title: "Restore from the trash",
    confirm: "Restore",
    content: [
      h("p", {}, name(path), `, deleted at ${time(deleted_ns)}.`),
      field("to", "Restore as", { value: printable(proposed), required: true, hint: "No existing file is replaced." }),
    ],
    action({ to }) {
      const target = targetPath(to, proposed);
      return start("trash", { volume, path, in_trash, to: target === path ? null : target });
    },
  });
}

const restoreButton = (subject, onclick, kind = "small") =>
  session.allow_changes && button("Restore…", onclick, kind, { "aria-label": `Restore ${printable(subject)}` });

export const snapshotButton = ({ volume }, version, isTaken, kind) =>
  restoreButton(`from ${version.snapshot}`, () => askSnapshot(volume, version, isTaken), kind);

export const trashButton = ({ volume }, entry) => restoreButton(nameOf(entry.path), () => askTrash(volume, entry));

export const readOnlyHint = () =>
  !session.allow_changes && h("small", {}, sentence("to restore, start the dashboard with `--allow-changes`."));

function jobNotice(job, refresh) {
  const end = () =>
    post("/api/files/restores/end", { id: job.id }).then(refresh, (error) => toast(error.message, "bad"));
  const progress = `: ${count(job.names, "name")}${job.copied_bytes ? `, ${size(job.copied_bytes)}` : ""} so far.`;
  const [tone, text] = {
    running: ["info", ["Restoring ", name(job.target), progress]],
    done: ["good", outcome(job)],
    failed: ["bad", [name(job.target), " was not restored. ", sentence(printable(job.error))]],
  }[job.state];
  const action = button(job.state === "running" ? "Stop" : "Dismiss", end, "small");
  return h("div", { key: job.id }, notice(tone, h("div", { class: "job" }, h("p", {}, text), action)));
}

/** An element with the background restores. It calls `onRestored` when any restore has ended. */
export function restoreList(onRestored, signal) {
  const element = h("div", { class: "stack jobs", role: "status" });
  let [running, timer] = [new Set(), 0];

  async function reload() {
    await onRestored();
    const hasLostFocus = document.activeElement === document.body; // the button was in a replaced row
    if (hasLostFocus && !signal.aborted) document.querySelector("main").focus({ preventScroll: true });
  }

  async function refresh() {
    const jobs = await get("/api/files/restores", {}, signal).catch(() => null);
    if (signal.aborted) return;
    if (jobs) {
      const before = running;
      running = new Set(jobs.filter((job) => job.state === "running").map((job) => job.id));
      render(element, jobs.map((job) => jobNotice(job, refresh)));
      if ([...before].some((id) => !running.has(id))) reload();
    }
    clearTimeout(timer);
    if (running.size) timer = setTimeout(refresh, POLL_MS);
  }

  function onChanged({ detail: job }) {
    if (job.state !== "running") return reload();
    running.add(job.id);
    return refresh();
  }

  if (session.allow_changes) {
    addEventListener(CHANGED, onChanged, { signal });
    refresh();
  }
  return element;
}
