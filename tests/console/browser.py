"""A tab with the console. It notes errors and layout shifts all the time, and fails at its end if there were any."""

import contextlib
import os
import tempfile

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import expect

IMAGES = os.environ.get("CONSOLE_IMAGES", "docs/images")
WIDE, NARROW = {"width": 1280, "height": 900}, {"width": 375, "height": 720}
NOTE_SHIFTS = """
// The page may move only in a frame in which the banner gets another height, to fit its advice.
const bannerFrames = [];
const bannerSizes = new ResizeObserver((entries) => {
  for (const { target, contentRect } of entries) {
    if ((target.lastHeight ?? contentRect.height) !== contentRect.height && target.isConnected) {
      const frame = { from: document.timeline.currentTime, to: Infinity };
      bannerFrames.push(frame);
      requestAnimationFrame(() => (frame.to = performance.now()));
    }
    target.lastHeight = contentRect.height;
  }
});
new MutationObserver(() => {
  const banner = document.querySelector(".verdict");
  if (banner) bannerSizes.observe(banner);
}).observe(document, { childList: true, subtree: true });

// The browser accepts a shift for half a second after an input. On a busy machine, the requests that the input causes take
// longer than that, so this time begins again with each of their responses.
const REACTION_MS = 500;
const reactions = [];
const beginReaction = () => reactions.push({ from: performance.now(), to: performance.now() + REACTION_MS });
const isDuring = (periods, time) => periods.some(({ from, to }) => from <= time && time <= to);
addEventListener("click", beginReaction, true);
addEventListener("keydown", beginReaction, true);

const plainFetch = fetch;
window.fetch = (...request) => {
  const response = plainFetch(...request);
  return isDuring(reactions, performance.now()) ? response.finally(beginReaction) : response;
};

new PerformanceObserver((list) => {
  for (const { hadRecentInput, startTime, value, sources } of list.getEntries()) {
    if (isDuring(bannerFrames, startTime) || isDuring(reactions, startTime)) continue;
    const moved = sources.map(({ node }) => (node?.outerHTML ?? node?.data ?? "").slice(0, 80));
    if (!hadRecentInput) console.error(`layout shift of ${value} on ${location.hash}: ${moved.join(" | ")}`);
  }
}).observe({ type: "layout-shift" });
"""


class Tab:
    def __init__(self, browser, url, name):
        self.url, self.name, self.troubles = url, name, []
        # The test's own client checks the certificates.
        self.page = browser.new_page(viewport=WIDE, ignore_https_errors=True)
        self.page.add_init_script(NOTE_SHIFTS)
        self.page.on("console", lambda line: line.type in ("error", "warning") and self.troubles.append(line.text))
        self.page.on("pageerror", lambda error: self.troubles.append(str(error)))
        if os.environ.get("CONSOLE_FROM_DISK"):
            self.page.route("**/ui/*.*", lambda route: route.fulfill(path=f"node/http/ui/{file_of(route)}"))

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        if failure:
            path = f"{tempfile.gettempdir()}/console-{self.name}.png"
            self.page.screenshot(path=path)
            print(f"the tab is in {path}; its errors: {self.troubles}")
        self.page.close()
        assert failure or not self.troubles, "\n".join(self.troubles)

    @contextlib.contextmanager
    def expecting(self, *parts):
        """Meanwhile, errors with one of these texts are meant."""
        before = len(self.troubles)
        yield
        self.page.evaluate("new Promise((done) => requestAnimationFrame(() => setTimeout(done, 100)))")
        self.troubles[before:] = [text for text in self.troubles[before:] if not any(part in text for part in parts)]

    def refused(self, *statuses):
        """The browser logs every response that is no success."""
        return self.expecting(*(f"status of {status}" for status in statuses))

    def visit(self, address):
        """Goes to an address such as `data?bucket=b`, and waits for its page."""
        if self.page.url.endswith(f"#{address}"):
            self.page.reload()
        else:
            self.page.evaluate("document.querySelector('main')?.replaceChildren()")
            self.page.goto(f"{self.url}/ui/#{address}")
        expect(self.page.locator("main h1")).to_be_visible()

    def click(self, name):
        """Clicks a button, in the open dialog if there is one."""
        dialogs = self.page.get_by_role("dialog")
        (dialogs.last if dialogs.count() else self.page).get_by_role("button", name=name, exact=True).click()

    def confirm(self, name):
        """Clicks the button that ends a dialog."""
        self.click(name)
        expect(self.page.get_by_role("dialog")).to_have_count(0)

    def field(self, label):
        return self.page.get_by_label(label, exact=True).and_(self.page.locator("input, textarea")).last

    def choose(self, label, value):
        self.page.get_by_role("combobox", name=label, exact=True).select_option(value)

    def choose_kind(self, kind):
        """Uses the keyboard, because the form then changes its size, and only real input may move the page."""
        control = self.page.get_by_role("combobox", name="Kind", exact=True)
        control.press("Home")
        for _ in range(control.locator("option").all_inner_texts().index(kind)):
            control.press("ArrowDown")
        expect(control).to_have_value(kind)

    def shows(self, text):
        expect(self.page.get_by_text(text).first).to_be_visible()

    def check_access(self, name):
        """Finds what people with a screen reader or poor sight cannot use, in both colour schemes."""
        for scheme, options in [("dark", {"runOnly": ["color-contrast", "link-in-text-block"]}), ("light", {})]:
            self.page.emulate_media(color_scheme=scheme)
            found = Axe().run(self.page, options={"resultTypes": ["violations"], **options})
            assert found.violations_count == 0, f"{name}, {scheme}: {found.generate_report()}"

    def picture(self, name):
        self.page.evaluate("document.querySelector('#message').replaceChildren()")
        self.page.screenshot(path=f"{IMAGES}/{name}.png")


def file_of(route):
    return route.request.url.rsplit("/", 1)[1]
