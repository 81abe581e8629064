// Tests the Node client etcd3: keys, transactions, watches, leases, locks and elections.
//
// The black-box tests run this program against a cluster. The variable ENDPOINTS contains the
// members. The program asks the tests for faults, as integration/src/script.rs describes. Each
// feature is tested before the leader is killed, while it is down, and after it is back.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const readline = require('node:readline');
const { setTimeout: delay } = require('node:timers/promises');

const { Etcd3, EtcdLockFailedError } = require('etcd3');

const PATIENCE_MS = 30_000;
const ENDPOINTS = process.env.ENDPOINTS.split(',');
const input = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();

const covered = what => console.log(`covered: ${what}`);

async function fault(kind) {
  console.log(`fault: ${kind}`);
  assert.equal((await input.next()).value, 'done');
}

// Calls a function until it returns a true value. Ignores errors until the timeout.
async function eventually(what, look) {
  const deadline = Date.now() + PATIENCE_MS;
  let reason;
  while (Date.now() < deadline) {
    try {
      const found = await look();
      if (found) {
        return found;
      }
    } catch (error) {
      reason = error;
    }
    await delay(20);
  }
  throw new Error(`${what}: timed out after ${PATIENCE_MS} ms: ${reason}`);
}

// A client of the first member that answers.
function connect() {
  return eventually('a member that serves', async () => {
    for (const host of ENDPOINTS) {
      const etcd = new Etcd3({ hosts: host });
      try {
        await etcd.get('no such key');
        return etcd;
      } catch {
        etcd.close();
      }
    }
    return null;
  });
}

async function tryKv(etcd) {
  await etcd.put('kv/a').value('1');
  const previous = await etcd.put('kv/a').value('2').getPrevious();
  assert.equal(previous.value.toString(), '1');
  assert.equal(await etcd.get('kv/a').string(), '2');
  assert.equal(await etcd.get('kv/a').number(), 2);
  assert.equal(await etcd.get('kv/none').string(), null);
  assert.equal(await etcd.get('kv/a').revision(previous.header.revision - 1).string(), '1');
  covered('put, getPrevious, get, revision');

  await etcd.put('kv/c').value('0');
  await etcd.put('kv/b').value('3');
  const all = () => etcd.getAll().prefix('kv/');
  assert.deepEqual(await all().strings(), { 'kv/a': '2', 'kv/b': '3', 'kv/c': '0' });
  assert.deepEqual(await all().sort('Value', 'Descend').keys(), ['kv/b', 'kv/a', 'kv/c']);
  assert.deepEqual(await all().sort('Create', 'Ascend').limit(2).keys(), ['kv/a', 'kv/c']);
  assert.equal(await all().count(), 3);
  assert.equal((await etcd.delete().key('kv/a')).deleted, '1');
  assert.equal((await etcd.delete().prefix('kv/')).deleted, '2');
  covered('getAll, prefix, sort, limit, count, delete');
}

async function tryTransactions(etcd) {
  const create = value =>
    etcd
      .if('txn/a', 'Create', '==', 0)
      .then(etcd.put('txn/a').value(value))
      .else(etcd.get('txn/a'))
      .commit();
  assert.equal((await create('1')).succeeded, true);
  const second = await create('2');
  assert.equal(second.succeeded, false);
  assert.equal(second.responses[0].response_range.kvs[0].value.toString(), '1');
  covered('if, then, else');

  // Each transaction reads the counter before any of them has written it. So all but one of them
  // have to repeat their reads.
  await etcd.put('txn/counter').value(0);
  const increment = () =>
    etcd.stm({ retries: 10 }).transact(async transaction => {
      const value = await transaction.get('txn/counter').number();
      await transaction.put('txn/counter').value(value + 1);
    });
  await Promise.all([increment(), increment(), increment()]);
  assert.equal(await etcd.get('txn/counter').number(), 3);
  covered('stm with conflicts');
}

async function tryWatches(etcd) {
  const watcher = await etcd.watch().key('watch/a').withPreviousKV().create();
  const changes = [];
  watcher.on('put', (kv, previous) => changes.push([`${kv.value}`, `${previous?.value}`]));
  watcher.on('delete', (_, previous) => changes.push(['deleted', `${previous.value}`]));
  await etcd.put('watch/a').value('1');
  const { header } = await etcd.put('watch/a').value('2');
  await etcd.delete().key('watch/a');
  await eventually('three events', () => changes.length === 3);
  assert.deepEqual(changes.slice(1), [['2', '1'], ['deleted', '2']]);
  await watcher.cancel();
  covered('watch, withPreviousKV, cancel');

  // The events arrive together with the answer that a call of create() waits for.
  const past = etcd.watch().prefix('watch/').startRevision(header.revision).only('put');
  const late = past.watcher();
  const [kv] = await once(late, 'put');
  assert.equal(kv.value.toString(), '2');
  await late.cancel();
  covered('watch, prefix, startRevision, only');
}

async function tryLeases(etcd) {
  const lease = etcd.lease(3600);
  await lease.put('lease/a').value('1');
  const id = await lease.grant();
  assert.equal((await etcd.get('lease/a').exec()).kvs[0].lease, id);
  assert.equal((await lease.keepaliveOnce()).TTL, '3600');
  await lease.revoke();
  assert.equal(await etcd.get('lease/a').string(), null);
  covered('lease, put, keepaliveOnce, revoke');

  await etcd.lock('lease/lock').ttl(3600).do(async () => {
    await assert.rejects(etcd.lock('lease/lock').acquire(), EtcdLockFailedError);
  });
  const lock = etcd.lock('lease/lock').ttl(3600);
  await lock.acquire();
  await lock.release();
  covered('lock, contention');
}

async function tryElections(etcd) {
  const election = etcd.election('post', 3600);
  const first = await election.campaign('first').wait();
  assert.equal(await election.leader(), 'first');
  const observer = await election.observe();
  const leaders = [observer.leader()];
  observer.on('change', leader => leaders.push(leader));
  const second = etcd.election('post', 3600).campaign('second');
  await second.getCampaignKey();
  await first.proclaim('still first');
  await eventually('the proclaimed value', () => leaders.at(-1) === 'still first');
  await Promise.all([second.wait(), first.resign()]);
  await eventually('the next leader', () => leaders.at(-1) === 'second');
  assert.equal(leaders[0], 'first');
  await observer.cancel();
  await second.resign();
  covered('election, campaign, proclaim, observe, resign');
}

async function tryAll(name) {
  const etcd = await connect();
  const scope = etcd.namespace(`${name}/`);
  await tryKv(scope);
  await tryTransactions(scope);
  await tryWatches(scope);
  await tryLeases(scope);
  await tryElections(scope);
  etcd.close();
}

async function main() {
  const etcd = new Etcd3({ hosts: ENDPOINTS });
  const watcher = await etcd.watch().key('long/watch').create();
  const seen = [];
  watcher.on('put', kv => seen.push(kv.value.toString()));
  const lease = etcd.lease(10);
  let lost;
  lease.on('lost', error => (lost = error));
  await lease.put('long/leased').value('here');

  // The watch continues by itself, so it must see each value, also those that were written while it
  // had no connection.
  const written = [];
  const write = async value => {
    await eventually('a write', () => etcd.put('long/watch').value(value));
    written.push(value);
  };
  await write('before the fault');
  await tryAll('before');
  await fault('kill-leader');
  await write('without the leader');
  await tryAll('during');
  await fault('heal');
  await write('when it is back');
  await tryAll('after');
  await eventually('all events', () => seen.at(-1) === written.at(-1));
  // A failed put may have been executed, and is repeated.
  assert.deepEqual([...new Set(seen)], written);
  // The test repeats a run that fails with this text, because a stalled machine can be the reason.
  assert.equal(lost, undefined, `the renewed lease has expired: ${lost}`);
  assert.equal(await eventually('the leased key', () => etcd.get('long/leased')), 'here');
  await lease.revoke();
  await watcher.cancel();
  etcd.close();
  covered('a watch that continues, and a lease that is kept alive, while the leader changes');
  console.log('all tests have passed');
}

main().then(
  () => process.exit(0),
  error => {
    console.error(error);
    process.exit(1);
  },
);
