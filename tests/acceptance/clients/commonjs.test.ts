// A CommonJS project under Jest, whose sandbox has its own `Error` and `Uint8Array`.
import { expect, test } from '@jest/globals';
import { Conflict, connect } from 'balsa-client';

test('stores bytes, and throws its own errors', async () => {
  const db = connect();
  await db.put('jest', new TextEncoder().encode('a'));
  expect([...(await db.get<Uint8Array>('jest'))!]).toEqual([97]);
  await expect(db.put('jest', 1, { ifRevision: 0 })).rejects.toBeInstanceOf(Conflict);
  await db.close();
}, 60_000);
