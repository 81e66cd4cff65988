// The console: shows the page that the address names.

import { admin } from "./admin.js";
import { data } from "./data.js";
import { el } from "./dom.js";
import { home } from "./home.js";
import { nodes } from "./nodes.js";
import { Page } from "./page.js";
import { ring } from "./ring.js";
import { tradeoffs } from "./tradeoffs.js";

/** Each of these fills a `Page`, and returns once that has its first content. */
const PAGES = new Map(Object.entries({ home, ring, nodes, data, tradeoffs, admin }));
const main = document.querySelector("#page");

let shown;

async function show() {
  const [wanted, query] = location.hash.slice(1).split("?");
  const name = PAGES.has(wanted) ? wanted : "home";
  shown?.close();
  const page = (shown = new Page(new URLSearchParams(query)));
  markLink(name);
  main.setAttribute("aria-busy", "true");
  try {
    await PAGES.get(name)(page);
  } catch (error) {
    page.place.replaceChildren(el("h1", {}, "Cannot load this page"), el("p", { class: "bad" }, error.message));
  }
  if (page !== shown) return;
  // The page appears in one piece, so that nothing jumps while its parts arrive.
  main.replaceChildren(page.place);
  main.removeAttribute("aria-busy");
}

function markLink(name) {
  for (const link of document.querySelectorAll("header nav a")) {
    const isCurrent = link.hash === `#${name}`;
    link.ariaCurrent = isCurrent ? "page" : null;
    if (isCurrent) document.title = `${link.textContent} – Rondo`;
  }
}

window.addEventListener("hashchange", () => {
  document.querySelectorAll("dialog.of-page").forEach((dialog) => dialog.close());
  main.focus({ preventScroll: true });
  show();
});
show();
