// The sign-in dialog and the account controls in the page header.

import { call, currentUser, hasToken, offerSignIn, signIn, signOut } from "../api/client.js";
import { fill, h } from "../util/dom.js";
import { notify, openDialog } from "./widgets.js";

/**
 * Prompts for credentials until they are accepted or the user cancels. Resolves to whether the user
 * signed in.
 */
export async function promptSignIn(reason) {
  let [message, typedName] = [reason, currentUser() ?? ""];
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
    if (result !== "yes") {
      showAccount(true);
      return false;
    }
    typedName = name.value;
    try {
      await signIn(typedName, password.value);
      showAccount();
      warnIfNoRoles(typedName);
      return true;
    } catch (error) {
      message = signInErrorText(error);
    }
  }
}

function signInErrorText({ status, message }) {
  if (status === 0) return "The member is unreachable.";
  if (/authentication failed|invalid user ID or password/.test(message)) {
    return "Incorrect username or password.";
  }
  return `Sign-in failed: ${message}`;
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

/**
 * Shows the signed-in user. If the user declined to sign in, shows a button to do so later, which
 * dispatches `signedin` on the window when it succeeds.
 */
export function showAccount(hasDeclined = false) {
  const name = hasDeclined ? null : currentUser();
  const handleSignOut = () => {
    signOut();
    location.reload();
  };
  const handleSignIn = async () => {
    if (await offerSignIn()) dispatchEvent(new Event("signedin"));
  };
  fill(
    document.getElementById("account"),
    name && [
      h("span", { class: "user" }, name),
      hasToken() && h("button", { class: "plain", onclick: handleSignOut }, "Sign out"),
    ],
    hasDeclined && h("button", { class: "primary", onclick: handleSignIn }, "Sign in"),
  );
}
