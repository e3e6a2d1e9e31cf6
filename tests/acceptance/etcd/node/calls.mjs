// Calls the nodes in ETCD_URLS with etcd3, the client for Node.js.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError } from "etcd3";

const hosts = process.env.ETCD_URLS.split(",");
const client = new Etcd3({ hosts });
after(() => client.close());

test("put and get", async () => {
  const bytes = Buffer.from([0, 255]);
  await client.put("put").value(bytes);
  assert.deepEqual((await client.put("put").value("b").getPrevious()).value, bytes);
  assert.equal(await client.get("put").string(), "b");
  assert.equal(await client.get("absent").string(), null);
});

test("range and delete in a namespace", async () => {
  const space = client.namespace("range/");
  for (const key of ["b", "c", "a"]) await space.put(key).value(key);
  assert.deepEqual(await space.getAll().sort("Key", "Descend").limit(2).keys(), ["c", "b"]);
  assert.equal((await space.delete().all()).deleted, "3");
  assert.equal(await space.getAll().count(), 0);
});

test("transaction", async () => {
  const create = () => client.if("txn", "Create", "==", 0).then(client.put("txn").value("a")).else(client.get("txn")).commit();
  assert.equal((await create()).succeeded, true);
  const again = await create();
  assert.equal(again.succeeded, false);
  assert.equal(String(again.responses[0].response_range.kvs[0].value), "a");
});

test("compact", async () => {
  const old = (await client.put("compact").value("a")).header.revision;
  const { revision } = (await client.put("compact").value("b")).header;
  assert.equal(await client.get("compact").revision(old).string(), "a");
  await client.kv.compact({ revision });
  await assert.rejects(client.get("compact").revision(old).string(), /has been compacted/);
});

test("watch", async () => {
  const watcher = await client.watch().prefix("watch/").withPreviousKV().create();
  const [[put]] = await Promise.all([once(watcher, "put"), client.put("watch/a").value("1")]);
  assert.equal(`${put.key} ${put.value}`, "watch/a 1");
  const [[deleted, previous]] = await Promise.all([once(watcher, "delete"), client.delete().key("watch/a")]);
  assert.equal(`${deleted.key} ${previous.value}`, "watch/a 1");
  await watcher.cancel();
});

test("lease", async () => {
  const lease = client.lease(60, { autoKeepAlive: false });
  await lease.put("lease").value("a");
  const { ID, TTL } = await lease.keepaliveOnce();
  assert.equal(TTL, "60");
  assert.equal((await client.get("lease").exec()).kvs[0].lease, ID);
  await lease.revoke();
  assert.equal(await client.get("lease").string(), null);
  await assert.rejects(client.put("lease").value("b").lease(ID).exec(), EtcdLeaseInvalidError);
});

test("lock", async () => {
  const lock = await client.lock("lock").acquire();
  await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);
  await lock.release();
  assert.equal(await client.lock("lock").do(() => "held"), "held");
});

test("election", async () => {
  const election = client.election("election");
  const first = await election.campaign("a").wait();
  const second = election.campaign("b");
  const elected = second.wait();
  assert.equal(await election.leader(), "a");
  await first.resign();
  await elected;
  assert.equal(await election.leader(), "b");
  await second.resign();
});

test("software transactions lose no update", async () => {
  const add = () => client.stm({ retries: 10 }).transact(async (tx) => tx.put("stm").value(((await tx.get("stm").number()) ?? 0) + 1));
  await Promise.all(Array.from({ length: 5 }, add));
  assert.equal(await client.get("stm").number(), 5);
});

test("members and status", async () => {
  const { members } = await client.cluster.memberList({});
  assert.deepEqual(members.flatMap((member) => member.clientURLs).sort(), hosts);
  const { leader } = await client.maintenance.status();
  assert.ok(members.some((member) => member.ID === leader));
});
