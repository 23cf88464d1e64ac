// The sign-in dialog and the account controls in the page header.

import { call, signIn, signOut } from "../api/client.js";
import { formatError } from "../api/errors.js";
import { currentSession, currentUser, hasToken } from "../api/session.js";
import { button, fill, h } from "../util/dom.js";
import { drafts } from "./drafts.js";
import { confirmAction, notify, openDialog } from "./widgets.js";

let isPrompting = false;

/** Renders what replaces the views while a user has to sign in. */
export function signedOutPage() {
  return h(
    "div",
    { class: "signed-out" },
    h("h1", null, "You are not signed in"),
    h("p", null, "This cluster requires authentication."),
    button("Sign in", promptSignIn, "primary"),
  );
}

/** Prompts for credentials until they are accepted or the user cancels. */
export async function promptSignIn() {
  if (isPrompting) return;
  isPrompting = true;
  await promptUntilAccepted(currentSession().prompt).finally(() => (isPrompting = false));
}

async function promptUntilAccepted(prompt) {
  let [message, typedName] = [prompt.reason, prompt.name];
  for (;;) {
    const name = h("input", {
      name: "name",
      autocomplete: "username",
      autocapitalize: "off",
      spellcheck: "false",
      required: true,
      value: typedName,
    });
    const password = h("input", {
      name: "password",
      type: "password",
      autocomplete: "current-password",
      autofocus: typedName !== "",
    });
    const content = [
      message && h("p", { class: "error", role: "alert" }, message),
      h("label", null, "Username", name),
      h("label", null, "Password", password),
    ];
    const buttons = [
      h("button", { value: "yes", class: "primary" }, "Sign in"),
      h("button", { value: "", formnovalidate: true }, "Cancel"),
    ];
    const result = await openDialog("Sign in", content, buttons);
    if (result !== "yes") return;
    typedName = name.value;
    try {
      await signIn(typedName, password.value);
      if (hasToken()) warnIfNoRoles(typedName);
      return;
    } catch (error) {
      message = signInErrorText(error);
    }
  }
}

function signInErrorText(error) {
  if (/authentication failed|invalid user ID or password/.test(error.message)) {
    return "Incorrect username or password.";
  }
  if (error.status === 429) return "Too many attempts to sign in. Wait a minute, and try again.";
  return formatError("Sign-in failed", error);
}

/** Explains why the dashboard is empty for a user without roles. */
async function warnIfNoRoles(name) {
  const { roles } = await call("auth/user/get", { name }).catch(() => ({ roles: ["unknown"] }));
  if (!roles?.length) {
    notify(
      `${name} has no roles and cannot read any keys. Ask an administrator to grant a role.`,
      "error",
    );
  }
}

/** Shows the current user in the page header. */
export function showAccount() {
  fill(
    document.getElementById("account"),
    currentUser() && h("span", { class: "user" }, currentUser()),
    hasToken() && button("Sign out", confirmSignOut, "plain"),
  );
}

async function confirmSignOut() {
  const warning = "Your unsaved changes will be lost.";
  if (drafts().size > 0 && !(await confirmAction("Sign out?", warning, "Sign out", true))) return;
  try {
    const isRevoked = await signOut();
    if (!isRevoked) {
      notify("This cluster cannot revoke the token. It stays valid until it expires.");
    }
  } catch (error) {
    const text = `The token was not revoked (${error.message}), and stays valid until it expires.`;
    notify(text, "error");
  }
}
