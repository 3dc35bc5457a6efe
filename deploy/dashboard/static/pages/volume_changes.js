// The dialogs that change volumes and quotas.

import { get, post } from "../lib/api.js";
import { ask, field, toast } from "../lib/dialogs.js";
import { h } from "../lib/dom.js";
import { exactSize } from "../lib/format.js";
import { link } from "../lib/urls.js";

const WHOLE = { inputmode: "numeric", pattern: "0*[1-9][0-9]*", title: "A whole number above 0" };

/** The fields as text; empty stands for no limit, or the default. */
const textsOf = (one = {}) => ({
  size: one.bytes_max ? exactSize(one.bytes_max) : "",
  inodes_max: String(one.inodes_max || ""),
  replicas: String(one.replicas || ""),
  mode: one.mode ?? "",
});

/** Only the fields that the user has edited, so that a concurrent change of another one survives. */
function edited(values, before = {}) {
  const names = Object.keys(textsOf()).filter((key) => key in values && values[key].trim() !== before[key]);
  if (!names.length) throw new Error("nothing was changed: edit a field, or cancel");
  const valueOf = (key) => (["size", "mode"].includes(key) ? values[key].trim() : values[key].replace(/^0+/, "") || 0);
  return Object.fromEntries(names.map((key) => [key, valueOf(key)]));
}

const limitFields = (texts) => [
  field("size", "Size limit", {
    value: texts.size,
    placeholder: "No limit",
    hint: "For example 10 GiB, counting one replica.",
  }),
  field("inodes_max", "File limit", {
    value: texts.inodes_max,
    placeholder: "No limit",
    hint: "Directories count as files.",
    ...WHOLE,
  }),
];

async function settingFields(texts) {
  const modes = await get("/api/volumes/modes");
  return [
    limitFields(texts),
    field("replicas", "Replica count", { value: texts.replicas, placeholder: "As for the cluster", ...WHOLE }),
    field("mode", "Consistency mode", {
      value: texts.mode,
      choices: [["", "Default"], ...modes.map((mode) => [mode, mode])],
    }),
  ];
}

export async function create() {
  const content = [
    field("name", "Name", { required: true }),
    field("path", "Path", {
      placeholder: "/NAME",
      hint: "Starts at the root of the file system, and must not exist yet.",
    }),
    h("label", {}, h("input", { type: "checkbox", name: "detached" }), " Detached: attach the volume to no directory"),
    await settingFields(textsOf()),
  ];
  const action = async (values) => {
    if (values.detached && values.path) throw new Error("a detached volume has no path: leave the path empty");
    const place = { path: values.path || null, detached: Boolean(values.detached) };
    await post("/api/volumes/create", { name: values.name, ...place, ...edited(values) });
    toast(`created the volume ${values.name}`);
  };
  await ask({ title: "Create a volume", content, confirm: "Create", action });
}

export async function edit(volume) {
  const texts = textsOf(volume);
  const action = async (values, yes) => {
    await post("/api/volumes/set", { name: volume.name, ...edited(values, texts), yes });
    toast(`changed the volume ${volume.name}`);
  };
  await ask({ title: `Edit the volume ${volume.name}`, content: await settingFields(texts), confirm: "Save", action });
}

export function move(volume) {
  const hint = "The path must not exist yet. An empty path detaches the volume, which retains its files.";
  const action = async ({ path }) => {
    await post("/api/volumes/move", { name: volume.name, path: path || null });
    toast(path ? `moved the volume ${volume.name}` : `detached the volume ${volume.name}`);
  };
  ask({
    title: `Move the volume ${volume.name}`,
    content: field("path", "Path", { value: volume.path, hint }),
    confirm: "Move",
    action,
  });
}

export function setRetention(volume) {
  const hint = "For example 12h or 7d; 0 disables the trash.";
  const content = field("duration", "Retention", { required: true, hint });
  const action = async ({ duration }, yes) => {
    await post("/api/volumes/retention", { name: volume.name, duration: duration.trim(), yes });
    toast(`changed the trash retention of ${volume.name}`);
  };
  ask({ title: `Trash retention of ${volume.name}`, content, confirm: "Change", danger: true, action });
}

export function remove(volume) {
  const content = h("p", {}, "If the volume has files, snapshots or trash, they are listed before they are deleted.");
  const action = async (values, yes) => {
    await post("/api/volumes/remove", { name: volume.name, force: true, yes });
    toast(`deleted the volume ${volume.name}`);
    location.hash = link("volumes");
  };
  ask({ title: `Delete the volume ${volume.name}?`, content, confirm: "Delete", danger: true, action });
}

export const quotaOwner = (quota) => (quota.kind === "default" ? "each user" : `${quota.kind} ${quota.name || quota.id}`);

/** Edits `quota`, or without one asks for a user or a group. */
export function setQuota(volume, quota) {
  const texts = textsOf(quota);
  const owner = !quota && [
    field("kind", "Kind", {
      choices: [
        ["user", "User"],
        ["group", "Group"],
      ],
    }),
    field("owner", "Name or id", { required: true, hint: "A name is looked up in the cluster, then on the dashboard's machine." }),
  ];
  const action = async (values) => {
    const whose = quota ? { kind: quota.kind, owner: quota.id } : { kind: values.kind, owner: values.owner.trim() };
    const changed = await post("/api/volumes/quota", { name: volume, ...whose, ...edited(values, texts) });
    toast(`set the quota of ${quotaOwner(changed)}`);
  };
  const title = quota ? `Quota of ${quotaOwner(quota)}` : `Set a quota in ${volume}`;
  ask({ title, content: [owner, limitFields(texts)], confirm: "Save", action });
}
