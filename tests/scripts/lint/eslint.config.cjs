// tests/scripts/lint/run selects the files, and sets NODE_PATH to the installed packages. It names
// this file with --config, so the patterns are relative to the root of the repository.

const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  // The second pattern matches scripts without an extension.
  { files: ["**/*.{js,mjs,cjs}", "**/!(*.*)"], ...js.configs.recommended },
  { files: ["ui/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["ui/**"], languageOptions: { globals: globals.node } },
];
