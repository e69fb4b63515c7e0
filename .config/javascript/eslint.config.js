import js from "@eslint/js";
import globals from "globals";

/** @type {import("eslint").Linter.Config[]} */
const config = [
  js.configs.recommended,
  { files: ["**/assets/**"], languageOptions: { globals: globals.browser } },
  { files: ["**/*.test.js"], languageOptions: { globals: globals.node } },
];

export default config;
