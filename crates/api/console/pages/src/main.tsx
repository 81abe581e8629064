// The entry of the pages. The shared styles come first, so that those of a view override them.

import "./ui/tokens.css";
import "./ui/ui.css";
import { render } from "preact";
import { adoptSecret } from "./api/client";
import { App } from "./frame/app";
import { applyTheme } from "./frame/theme";

adoptSecret();
// If only the fragment differs, a browser does not load the page again for a pasted URL.
addEventListener("hashchange", adoptSecret);
applyTheme();

const root = document.getElementById("console");
if (root) render(<App />, root);
