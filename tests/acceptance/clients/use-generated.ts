/** Uses the types that openapi-typescript has generated. It also checks that the library's own types compile for a user. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { connect } from 'balsa-client';
import createClient from 'openapi-fetch';
import type { components, paths } from './schema.js';

const client = createClient<paths>({ baseUrl: process.env.URL, headers: { authorization: `Bearer ${readFileSync('token', 'utf8').trim()}` } });
const params = { path: { key: 'generated/c' } };

const written = await client.PUT('/v1/kv/{key}', { params, body: { value: { color: 'blue' } } });
const revision: number | undefined = written.data?.revision;
// The response is `unknown`, because a raw value can have any type.
const item = (await client.GET('/v1/kv/{key}', { params })).data as components['schemas']['Item'];
assert.deepEqual([item.value, item.revision], [{ color: 'blue' }, revision]);

const conflict = await client.PUT('/v1/kv/{key}', { params: { ...params, header: { 'If-None-Match': '*' } }, body: { value: 1 } });
assert.equal(conflict.error?.code, 'precondition_failed');
const page = await client.GET('/v1/kv', { params: { query: { prefix: 'generated/c' } } });
assert.equal(page.data?.items?.[0]?.key, 'generated/c');

await using db = connect();
assert.equal((await db.get<{ color: string }>('generated/c'))?.color, 'blue');
