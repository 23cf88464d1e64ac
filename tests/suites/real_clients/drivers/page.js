// Runs the script of a web page, and prints the text that it displays. Usage: page.js FILE QUERY
// A browser for each event would double the cost of the suite; tests/suites/browser uses a real one.

const [file, search] = process.argv.slice(2);
const page = require("node:fs").readFileSync(file, "utf8");
const script = page.match(/<script type="module">(.*)<\/script>/s)[1];
const element = {
  set textContent(text) {
    console.log(text);
  },
};
// Submits the login form whenever the page shows it.
const form = {
  user: { value: process.env.CALLBOARD_USER },
  password: { value: process.env.CALLBOARD_PASSWORD },
  set hidden(isHidden) {
    if (!isHidden && this.user.value) this.onsubmit(new Event("submit"));
  },
};

globalThis.location = { search };
globalThis.document = { getElementById: (id) => (id === "login" ? form : element) };
setInterval(() => {}, 60_000); // a page stays open
import(`data:text/javascript,${encodeURIComponent(script)}`);
