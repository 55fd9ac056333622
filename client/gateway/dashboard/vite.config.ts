import { readFileSync } from "node:fs";
import react from "@vitejs/plugin-react";
import { defineConfig, type Plugin } from "vite";

// Bundled packages. Their licences require that the licence text is distributed with them.
const bundled = ["react", "react-dom", "scheduler", "uplot", "@fontsource-variable/inter"];

function licences(): Plugin {
  return {
    name: "licences",
    generateBundle() {
      const texts = bundled.map((name) => {
        const text = readFileSync(new URL(`node_modules/${name}/LICENSE`, import.meta.url), "utf8");
        return `${name}\n${"=".repeat(name.length)}\n\n${text.trim()}\n`;
      });
      this.emitFile({ type: "asset", fileName: "assets/licences.txt", source: texts.join("\n\n") });
    },
  };
}

export default defineConfig({
  // A proxy may serve the gateway under a path of its own.
  base: "./",
  plugins: [react(), licences()],
  build: {
    target: "es2022",
    // No inlined files: the content security policy allows neither fonts in `data:` URLs nor inline scripts.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    // One script on purpose: a page that is open during an upgrade could not load further parts of its build.
    chunkSizeWarningLimit: 700,
  },
  // Forwards API requests of `npm run dev` to a running cluster: STRANDLINE=http://localhost:8081 npm run dev
  server: {
    proxy: Object.fromEntries(
      ["/v1", "/api", "/get_status", "/consume", "/produce", "/subjects", "/schemas", "/contexts", "/compatibility", "/config", "/mode"].map((path) => [
        path,
        process.env["STRANDLINE"] ?? "http://localhost:8080",
      ]),
    ),
  },
});
