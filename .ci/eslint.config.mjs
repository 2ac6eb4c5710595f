// .ci/lint runs this from the repository's root, and sets PAGE_DIR to the web UI's folder.
import js from '@eslint/js';
import globals from 'globals';

const page = `${process.env.PAGE_DIR}/**`;

export default [
  js.configs.recommended,
  { rules: { eqeqeq: ['error', 'smart'], 'no-var': 'error', 'prefer-const': 'error' } },
  { ignores: [page], languageOptions: { globals: globals.node } },
  // The browser tests run in Node.js, but pass functions to the browser.
  { files: [page, 'tests/page/**'], languageOptions: { globals: globals.browser } },
];
