// URLs with parameters. A byte of a name that is not UTF-8 is a lone surrogate in a string, as in
// Python's os.fsdecode, and that byte in a URL.

const ESCAPED_BYTE = /([\udc80-\udcff])/u;

function encode(value) {
  const encodePart = (part, index) =>
    index % 2 ? `%${(part.charCodeAt(0) - 0xdc00).toString(16)}` : encodeURIComponent(part);
  return String(value).split(ESCAPED_BYTE).map(encodePart).join("").replaceAll("'", "%27");
}

function decode(text) {
  const next = "%[89ab][0-9a-f]";
  const character = `%[cd][0-9a-f]${next}|%e[0-9a-f](?:${next}){2}|%f[0-7](?:${next}){3}|%[0-9a-f]{2}`;
  return text.replace(new RegExp(character, "gi"), (bytes) => {
    try {
      return decodeURIComponent(bytes);
    } catch {
      return bytes.replace(/%(..)/g, (_, hex) => String.fromCharCode(0xdc00 + parseInt(hex, 16)));
    }
  });
}

/** `path?name=value&...`, without the parameters that are null or undefined. */
export function withQuery(path, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== null && value !== undefined);
  const query = given.map(([name, value]) => `${name}=${encode(value)}`).join("&");
  return query ? `${path}?${query}` : path;
}

/** The href of a page: link("files", {path: "/home"}). */
export function link(page, parameters) {
  return withQuery(`#/${page}`, parameters).replaceAll("%2F", "/");
}

/** The page and the parameters in the address bar. */
export function currentRoute() {
  const [, name, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  const pairs = query
    .split("&")
    .filter(Boolean)
    .map((pair) => pair.match(/^([^=]*)=?(.*)$/s));
  return { name, parameters: Object.fromEntries(pairs.map(([, key, text]) => [key, decode(text)])) };
}
