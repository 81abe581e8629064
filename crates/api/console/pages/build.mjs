// Bundles the pages into ../assets. With --check, it compares instead of writing.

import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename, dirname } from "node:path";
import { build } from "esbuild";

/** The program includes the assets without compression, and has to stay small. */
const BYTES_MAX = 250_000;

/** The libraries in the bundle. Their licenses require that the notices go with the code. */
const LIBRARIES = Object.keys(JSON.parse(readFileSync("package.json", "utf8")).dependencies);

const notices = LIBRARIES.map(
  (name) => `/*! ${name}\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8").trim()}\n*/`,
);

const { outputFiles } = await build({
  entryPoints: { console: "src/main.tsx", index: "src/index.html" },
  loader: { ".html": "copy" },
  outdir: "../assets",
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox121", "safari17.5"],
  footer: { js: notices.join("\n") },
  write: false,
});

function fail(message) {
  console.error(message);
  process.exitCode = 1;
}

for (const { path, contents } of outputFiles) {
  if (!process.argv.includes("--check")) {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, contents);
  } else if (!existsSync(path) || !readFileSync(path).equals(contents)) {
    fail(`assets/${basename(path)} differs from its sources: run \`npm run build\` and commit it`);
  }
}

const bytes = outputFiles.reduce((sum, file) => sum + file.contents.length, 0);
if (bytes > BYTES_MAX) fail(`the assets have ${bytes} bytes, and the limit is ${BYTES_MAX}`);
else console.log(`the assets have ${bytes} bytes`);
