import js from '@eslint/js'

// The scripts of the console share one global scope.
export default [js.configs.recommended, { files: ['node/servers/src/console/*.js'], languageOptions: { sourceType: 'script' } }]
