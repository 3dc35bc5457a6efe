// Line icons on a grid of 24 by 24. They are decoration: the text beside an icon has the meaning.

import { svg } from "./dom.js";

const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";
const DIRECTORY = "M3 6h6l2 2.5h10V19H3z";
const PATHS = {
  overview: "M3 12h4l3-7 4 14 3-7h4",
  volumes: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  clients: "M3 5h18v11H3zM8 20h8M12 16v4",
  locks: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  files: DIRECTORY,
  semantics: "M7 3v18M17 3v18M7 7l10 4M17 14L7 18",
  directory: DIRECTORY,
  file: "M6 3h8l4 4v14H6zM14 3v4h4",
  link: "M5 19c0-7 4-10 13-10M14 5l4 4-4 4",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  good: `${CIRCLE}M8 12.5l3 3 5-6`,
  warn: "M12 4L2.5 20h19zM12 10v4.5M12 17.2v.1",
  bad: `${CIRCLE}M9 9l6 6M15 9l-6 6`,
  info: `${CIRCLE}M12 11v5M12 8v.1`,
  theme: `${CIRCLE}M12 3v18M12 8h8M12 12h9M12 16h8`,
};

export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
}
