// Builds ES modules for bundlers, and CommonJS for Node. `import` also gets the latter, so that each class exists only once.
import { execSync } from 'node:child_process';
import { rmSync, writeFileSync } from 'node:fs';

rmSync('dist', { recursive: true, force: true });
execSync('tsc --noCheck', { stdio: 'inherit' });
execSync('tsc --module commonjs --verbatimModuleSyntax false --declaration --outDir dist/cjs', { stdio: 'inherit' });
writeFileSync('dist/cjs/package.json', '{ "type": "commonjs" }\n');
for (const name of ['index.js', 'index.d.ts']) writeFileSync(`dist/${name}`, "export * from './cjs/index.js';\n");
