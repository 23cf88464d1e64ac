// Type-checks JavaScript files as `tsc --checkJs` does, with the options in tsconfig.json. Unlike
// tsc, it does not report the errors in the files that they import.
//
// Usage: node check-types.cjs FILE...

const { readFileSync } = require("node:fs");
const path = require("node:path");
const { createFileSystemLayer } = require("typescript/fs");
const { API, formatDiagnostics, sortAndDeduplicateDiagnostics } = require("typescript/sync");

const api = new API();

/** Returns the errors in the options, and in `files`. */
function check(files, compilerOptions) {
  // TypeScript recognizes JavaScript by its extension, so a script without one gets an alias.
  const rootFiles = files.map((file) => path.resolve(path.extname(file) ? file : `${file}.js`));
  const texts = files.map((file, index) => [rootFiles[index], readFileSync(file, "utf8")]);
  const snapshot = api.createSnapshot({
    fileSystem: createFileSystemLayer(texts),
    createPrograms: [{ rootFiles, compilerOptions }],
  });
  const [program] = snapshot.operation.createdPrograms;
  return [
    ...program.getProgramDiagnostics(),
    ...program.getSyntacticDiagnostics(rootFiles),
    ...program.getSemanticDiagnostics(rootFiles),
  ];
}

const { options, errors } = api.parseConfigFile(path.join(__dirname, "tsconfig.json"));
// Only the dashboard runs in a browser.
const nodeOptions = {
  ...options,
  lib: ["lib.es2026.d.ts"],
  types: ["node"],
  typeRoots: [path.dirname(path.dirname(require.resolve("@types/node/package.json")))],
};

const isDashboard = (file) => file.startsWith("ui/");
const diagnostics = sortAndDeduplicateDiagnostics([
  ...errors,
  ...Array.from(Map.groupBy(process.argv.slice(2), isDashboard), ([isInBrowser, files]) =>
    check(files, isInBrowser ? options : nodeOptions),
  ).flat(),
]);
process.stdout.write(formatDiagnostics(diagnostics, api));
process.exitCode = diagnostics.length > 0 ? 1 : 0;
api.close();
