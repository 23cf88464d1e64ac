// Type-checks JavaScript files as `tsc --checkJs` does, with the options in tsconfig.json. Unlike
// tsc, it does not report the errors in the files that they import.
//
// Usage: node check-types.cjs FILE...

const path = require("node:path");
const ts = require("typescript");

/** Returns the errors in the options, and in `files`. */
function check(files, options) {
  if (files.length === 0) return [];
  // TypeScript recognizes JavaScript by its extension, so a script without one gets an alias.
  const paths = new Map(files.map((file) => [path.extname(file) ? file : `${file}.js`, file]));
  const host = ts.createCompilerHost(options);
  host.readFile = (name) => ts.sys.readFile(paths.get(name) ?? name);
  const names = [...paths.keys()];
  const program = ts.createProgram(names, options, host);
  return names.flatMap((name) => ts.getPreEmitDiagnostics(program, program.getSourceFile(name)));
}

const { config, error } = ts.readConfigFile("tsconfig.json", ts.sys.readFile);
const { options, errors } = ts.parseJsonConfigFileContent(config, ts.sys, ".");
// Only the dashboard runs in a browser.
const nodeOptions = {
  ...options,
  lib: options.lib?.filter((name) => !name.startsWith("lib.dom")),
  types: ["node"],
  typeRoots: [path.dirname(path.dirname(require.resolve("@types/node/package.json")))],
};

const files = process.argv.slice(2);
const isDashboard = (file) => file.startsWith("ui/");
const diagnostics = ts.sortAndDeduplicateDiagnostics([
  ...(error ? [error] : errors),
  ...check(files.filter(isDashboard), options),
  ...check(
    files.filter((file) => !isDashboard(file)),
    nodeOptions,
  ),
]);
process.stdout.write(ts.formatDiagnostics(diagnostics, ts.createCompilerHost(options)));
process.exitCode = diagnostics.length > 0 ? 1 : 0;
