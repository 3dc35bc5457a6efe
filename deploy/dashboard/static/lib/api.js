// Requests to the dashboard's server. Each failure is an Error with a message for the user.

import { h } from "./dom.js";
import { withQuery } from "./urls.js";

const STORED = "tidefs-secret";
const NO_SERVER = "the dashboard's server does not answer: check that `tidefs dashboard` still runs";

/** source, version and allow_changes. The server enforces allow_changes; pages only hide buttons. */
export const session = {};

/** The secret of this tab, unless the browser's storage has it. */
let unstored = null;

function secret() {
  try {
    return unstored ?? localStorage.getItem(STORED) ?? "";
  } catch {
    return ""; // the browser forbids storage
  }
}

/** Takes the secret out of the address bar, and stores it if the server accepts it. */
export async function signIn() {
  unstored = new URLSearchParams(location.search).get("secret")?.replace(/\W/g, "") ?? null;
  history.replaceState(null, "", `/${location.hash}`);
  Object.assign(session, await get("/api/session"));
  try {
    localStorage.setItem(STORED, secret());
    unstored = null;
  } catch {
    // Without storage, the secret lasts until the page is reloaded.
  }
}

/** Like fetch, with the secret. An Error for a refusal has the HTTP `status`, and the
 *  `consequences` of a change that needs confirmation. */
export async function request(url, options = {}) {
  const headers = { ...options.headers, Authorization: `Bearer ${secret()}` };
  let response;
  try {
    response = await fetch(url, { ...options, headers });
  } catch (error) {
    throw options.signal?.aborted ? error : new Error(NO_SERVER);
  }
  if (response.ok) return response;
  const unexpected = `internal error ${response.status}; the dashboard's terminal has details`;
  const { error, consequences } = await response.json().catch(() => ({ error: unexpected }));
  throw Object.assign(new Error(error), { status: response.status, consequences });
}

export async function get(path, parameters, signal) {
  return (await request(withQuery(path, parameters), { signal })).json();
}

export async function post(path, body = {}) {
  const headers = { "Content-Type": "application/json" };
  return (await request(path, { method: "POST", headers, body: JSON.stringify(body) })).json();
}

/** Lets the browser save the response of a GET route, which must have at least one parameter. */
export async function download(path, parameters) {
  const { url } = await post("/api/ticket", { url: withQuery(path, parameters) });
  h("a", { href: url, download: true }).click();
}
