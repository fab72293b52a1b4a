// The rules of scripts/lint-new-files. This file is here because Node.js looks for packages beside it.

import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { files: ["**/*.js"], languageOptions: { globals: globals.browser } },
  // The tests run in Node.js, and pass functions to a browser.
  { files: ["**/*.mjs", "**/*.cjs"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
