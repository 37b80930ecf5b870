// Runs the npm package etcd3, which uses grpc-js, against an empty store: node etcd3.mjs URL
import assert from "node:assert/strict";
import { once } from "node:events";
import etcd3 from "etcd3";

const { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError, EtcdPermissionDeniedError } = etcd3;
const hosts = process.argv[2];
const client = new Etcd3({ hosts });
// In seconds. No lease may expire during a check.
const longTtl = 3600;

const checks = {
  async keys() {
    await client.put("k/a").value("1");
    await client.put("k/b").value(Buffer.from([0, 255]));
    assert.equal(await client.get("k/a").string(), "1");
    assert.deepEqual(await client.get("k/b").buffer(), Buffer.from([0, 255]));
    assert.deepEqual(await client.getAll().prefix("k/").sort("Key", "Descend").keys(), ["k/b", "k/a"]);
    assert.equal(await client.getAll().prefix("k/").count(), 2);
    assert.equal(await client.namespace("k/").get("a").string(), "1");
    assert.equal((await client.delete().prefix("k/")).deleted, "2");
  },

  async transactions() {
    const create = () => client.if("t", "Create", "==", 0).then(client.put("t").value("0")).else(client.get("t")).commit();
    assert.equal((await create()).succeeded, true);
    assert.equal((await create()).responses[0].response_range.kvs[0].value.toString(), "0");
    const increment = () =>
      client.stm({ retries: 100 }).transact(async (stm) => stm.put("t").value((await stm.get("t").number()) + 1));
    await Promise.all(Array.from({ length: 5 }, increment));
    assert.equal(await client.get("t").number(), 5);
  },

  async watches() {
    const watcher = await client.watch().prefix("w/").withPreviousKV().create();
    const [[created]] = await Promise.all([once(watcher, "put"), client.put("w/a").value("1").exec()]);
    assert.equal(created.value.toString(), "1");
    const [[, previous]] = await Promise.all([once(watcher, "delete"), client.delete().key("w/a").exec()]);
    assert.equal(previous.value.toString(), "1");
    await watcher.cancel();
  },

  async leases() {
    const lease = client.lease(longTtl, { autoKeepAlive: false });
    await lease.put("leased").value("1");
    assert.equal((await lease.keepaliveOnce()).TTL, String(longTtl));
    await lease.revoke();
    assert.equal(await client.get("leased").string(), null);
    await assert.rejects(client.put("leased").value("1").lease(await lease.grant()).exec(), EtcdLeaseInvalidError);
  },

  async locks() {
    const lock = await client.lock("lock").ttl(longTtl).acquire();
    await assert.rejects(client.lock("lock").ttl(longTtl).acquire(), EtcdLockFailedError);
    await lock.release();
    assert.equal(await client.lock("lock").ttl(longTtl).do(() => "held"), "held");
  },

  async elections() {
    const election = client.election("election", longTtl);
    const first = await election.campaign("first").wait();
    const second = election.campaign("second");
    assert.equal(await election.leader(), "first");
    await Promise.all([second.wait(), first.resign()]);
    assert.equal(await election.leader(), "second");
    await second.resign();
  },

  async cluster() {
    const { members } = await client.cluster.memberList({});
    assert.deepEqual(members.map((member) => member.clientURLs), [[hosts]]);
    assert.equal((await client.maintenance.status()).leader, members[0].ID);
  },

  async authentication() {
    await (await client.user("root").create("secret")).addRole(await client.role("root").create());
    const role = await client.role("app").create();
    await role.grant({ permission: "Readwrite", range: client.range({ prefix: "app/" }) });
    await (await client.user("alice").create("secret")).addRole(role);
    await client.auth.authEnable();
    const alice = new Etcd3({ hosts, auth: { username: "alice", password: "secret" } });
    await alice.put("app/a").value("1");
    await assert.rejects(alice.put("other").value("1").exec(), EtcdPermissionDeniedError);
    alice.close();
  },
};

for (const [name, check] of Object.entries(checks)) {
  console.log(name);
  await check();
}
client.close();
console.log("all checks passed");
// The client's keepalive timers would keep the process alive.
process.exit(0);
