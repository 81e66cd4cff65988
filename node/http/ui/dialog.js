// Dialogs, and short messages about what was done.

import { button, el, form } from "./dom.js";

const MESSAGE_MS = 6000;

/**
 * Opens a dialog, whose button `action` calls `run`. The dialog closes if that succeeds, and shows the error otherwise.
 * `tone` is the class of the button. A dialog that `isRequired` cannot be cancelled.
 */
export function openDialog({ title, content, action, run, tone = "primary", isRequired = false, isWide = false }) {
  const error = el("p", { class: "bad", role: "alert" });
  const confirm = el("button", { class: tone }, action);
  const cancel = !isRequired && button("Cancel", () => dialog.close());
  const submit = async () => {
    confirm.disabled = true;
    try {
      await run();
      dialog.close();
    } catch (failure) {
      error.textContent = failure.message;
    }
    confirm.disabled = false;
  };
  const classes = [!isRequired && "of-page", isWide && "wide"].filter(Boolean).join(" ");
  const dialog = el(
    "dialog",
    { "aria-label": title, class: classes, onclose: () => dialog.remove() },
    form({}, submit, el("h2", {}, title), content, el("div", { class: "buttons" }, confirm, cancel), error),
  );
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

let hiding;

/** Shows a message for some seconds. */
export function tell(text, tone = "") {
  const message = document.querySelector("#message");
  message.className = `toast ${tone}`;
  message.textContent = text;
  clearTimeout(hiding);
  hiding = setTimeout(() => message.replaceChildren(), MESSAGE_MS);
}

/** Makes a listener that does some work, and shows the error if that fails. */
export const attempt = (work) => () => work().catch((error) => tell(error.message, "bad"));
