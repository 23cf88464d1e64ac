// tests/scripts/lint/run selects the files, and sets NODE_PATH to the installed packages.

const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  // The second pattern matches scripts without an extension.
  { files: ["**/*.{js,mjs,cjs}", "**/!(*.*)"], ...js.configs.recommended },
  { files: ["ui/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["ui/**"], languageOptions: { globals: globals.node } },
];
