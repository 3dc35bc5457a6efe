// The Overview page.

import { heading } from "../lib/widgets.js";

export function show(root) {
  root.append(heading("Overview"));
}
