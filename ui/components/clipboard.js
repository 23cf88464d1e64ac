// Copies text to the clipboard and reports the result.

import { h } from "../util/dom.js";
import { notify } from "./widgets.js";

/** The topic of the notifications. It is not the encoding of any key. */
const TOPIC = "the clipboard";

/**
 * Copies text to the clipboard. Falls back to `execCommand` on pages without TLS, where the
 * Clipboard API is unavailable.
 */
export async function copyText(text, label) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const field = h("textarea", { value: text, class: "visually-hidden" });
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    const isCopied = document.execCommand("copy");
    field.remove();
    if (!isCopied) {
      notify(`Could not copy to the clipboard. Copy the text manually: ${text}`, "error", TOPIC);
      return;
    }
  }
  notify(`${label} copied.`, "info", TOPIC);
}
