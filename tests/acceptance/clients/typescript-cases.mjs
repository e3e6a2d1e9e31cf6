// Cases that concern only TypeScript: values that JSON would change, and misspelled options.
import assert from 'node:assert/strict';
import { Blob } from 'node:buffer';
import { setTimeout } from 'node:timers/promises';
import { connect } from 'balsa-client';

const db = connect();
await db.put('bytes', new Uint8Array([97]).buffer, { contentType: 'image/png' });
assert.deepEqual(await db.get('bytes'), new Uint8Array([97]));
await assert.rejects(db.put('a', { file: new Blob(['x']) }), TypeError);
await assert.rejects(db.put('a', '1', { contentType: 'application/json' }), TypeError);
await assert.rejects(db.put('a', 1, { if_revision: 7 }), TypeError);
await db.put('large', { id: 2 ** 60 });
await assert.rejects(db.update('large', value => ({ ...value, n: 1 })), RangeError);

await db.register('worker', 'here', { ttlMs: 2_000 });
await db.delete('worker');
while ((await db.get('worker')) !== 'here') await setTimeout(20);
const mirror = await db.mirror('worker');
await db.close();
assert.match(mirror.error.message, /closed/);
