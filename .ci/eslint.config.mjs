import js from '@eslint/js'
import globals from 'globals'

export default [
  js.configs.recommended,
  { rules: { eqeqeq: 'error', 'no-var': 'error', 'prefer-const': 'error' } },
  { files: ['node/servers/src/console/*.js'], languageOptions: { globals: globals.browser } },
  {
    // Only html.js inserts markup, after it has escaped the values.
    files: ['node/servers/src/console/*.js'],
    ignores: ['**/html.js'],
    rules: {
      'no-restricted-properties': ['error', ...['innerHTML', 'outerHTML', 'insertAdjacentHTML'].map((property) => ({ property }))],
      'no-restricted-syntax': ['error', 'NewExpression[callee.name="Html"]'],
    },
  },
  // Tests pass functions to the browser.
  { files: ['tests/peers/**/*.mjs', 'docs/examples/**/*.mjs'], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
]
