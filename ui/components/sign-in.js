// The dialog to sign in, and the user's name at the top of the page.

import { call, currentUser, offerSignIn, signIn, signOut } from "../api/client.js";
import { fill, h, notify, openDialog } from "../util/dom.js";

/** Asks for name and password until they are right. Resolves to whether the user has signed in. */
export async function askForUser(reason) {
  let [message, typedName] = [reason, currentUser() ?? ""];
  for (;;) {
    const name = h("input", { name: "name", autocomplete: "username", autocapitalize: "off", spellcheck: "false", required: true, value: typedName });
    const password = h("input", { name: "password", type: "password", autocomplete: "current-password", autofocus: typedName !== "" });
    const content = [message && h("p", { class: "error", role: "alert" }, message), h("label", null, "User", name), h("label", null, "Password", password)];
    const buttons = [h("button", { value: "yes", class: "primary" }, "Sign in"), h("button", { value: "", formnovalidate: true }, "Cancel")];
    const answer = await openDialog("Sign in", content, buttons);
    if (answer !== "yes") {
      showAccount(true);
      return false;
    }
    typedName = name.value;
    try {
      await signIn(typedName, password.value);
      showAccount();
      tellIfWithoutRoles(typedName);
      return true;
    } catch (error) {
      message = messageOf(error);
    }
  }
}

function messageOf({ status, message }) {
  if (status === 0) return "The member does not answer.";
  if (/authentication failed|invalid user ID or password/.test(message)) return "The name or the password is wrong.";
  return `Not signed in: ${message}`;
}

/** Explains why a new user sees nothing. */
async function tellIfWithoutRoles(name) {
  const { roles } = await call("auth/user/get", { name }).catch(() => ({ roles: ["unknown"] }));
  if (!roles?.length) notify(`${name} has no role yet, so there is nothing to see. An administrator can grant one.`, "error");
}

/** Shows who has signed in. A user who has declined to sign in may do so later: the window then gets `signedin`. */
export function showAccount(hasDeclined = false) {
  const name = hasDeclined ? null : currentUser();
  const leave = () => {
    signOut();
    location.reload();
  };
  const enter = async () => {
    if (await offerSignIn()) dispatchEvent(new Event("signedin"));
  };
  fill(
    document.getElementById("account"),
    name && [h("span", { class: "user" }, name), h("button", { class: "plain", onclick: leave }, "Sign out")],
    hasDeclined && h("button", { class: "primary", onclick: enter }, "Sign in"),
  );
}
