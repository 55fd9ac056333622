// Rules for all JavaScript and TypeScript of the tree; `.ci/lint` runs eslint from the root with this file.
import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import hooks from "eslint-plugin-react-hooks";
import ts from "typescript-eslint";

const node = { process: "readonly", console: "readonly", Buffer: "readonly", URL: "readonly", fetch: "readonly",
  setTimeout: "readonly", clearTimeout: "readonly", setInterval: "readonly", clearInterval: "readonly",
  performance: "readonly", AbortSignal: "readonly", URLSearchParams: "readonly" };
const browser = { document: "readonly", window: "readonly", location: "readonly", getComputedStyle: "readonly",
  requestAnimationFrame: "readonly", innerWidth: "readonly", innerHeight: "readonly" };

export default defineConfig(
  // The parts of the timeline page are checked as the one script that they make.
  { ignores: ["**/node_modules/**", "**/dist/**", "**/target/**", "sim/runner/src/timeline/{view,lanes,hover}.js"] },
  js.configs.recommended,
  { files: ["**/*.mjs"], languageOptions: { globals: { ...node, ...browser } } },
  {
    files: ["sim/runner/src/timeline/page.js"],
    languageOptions: { sourceType: "script", globals: browser },
  },
  {
    files: ["client/gateway/dashboard/**/*.{ts,tsx}"],
    extends: [ts.configs.recommended],
    plugins: { "react-hooks": hooks },
    // The plugin's other rules are for projects that use the React compiler.
    rules: { "react-hooks/rules-of-hooks": "error", "react-hooks/exhaustive-deps": "error" },
  },
);
