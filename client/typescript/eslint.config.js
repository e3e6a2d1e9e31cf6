import js from '@eslint/js';
import { defineConfig } from 'eslint/config';
import typescript from 'typescript-eslint';

export default defineConfig(
  js.configs.recommended,
  { files: ['**/*.ts'], extends: typescript.configs.recommended },
  { files: ['**/src/*.ts'], extends: typescript.configs.recommendedTypeChecked, languageOptions: { parserOptions: { projectService: true } } },
  { files: ['**/*.mjs'], languageOptions: { globals: Object.fromEntries(Object.getOwnPropertyNames(globalThis).map(name => [name, false])) } },
);
