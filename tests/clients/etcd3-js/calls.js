// The checks of docs/reference/clients.md, "HTTP/2 libraries and proxies", with etcd3 and grpc-js.
// The argument is the server's URL.
'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const grpc = require('@grpc/grpc-js');
const { Etcd3 } = require('etcd3');

const TIMEOUT_MILLISECONDS = 300_000;
const LARGE = 'v'.repeat(1 << 20);
const LARGE_KEYS = 8;
const CALLS = 200;

const client = new Etcd3({
  hosts: process.argv[2],
  grpcOptions: { 'grpc.max_receive_message_length': -1, 'grpc.enable_http_proxy': 0 },
});
const many = (call) => Array.from({ length: CALLS }, call);

async function watch() {
  const watcher = await client.watch().key('watched').create();
  // The library would reconnect, and so hide a lost connection.
  watcher.on('disconnected', assert.ifError);
  return watcher;
}

async function expectEvent(watcher, value) {
  const [[event]] = await Promise.all([once(watcher, 'put'), client.put('watched').value(value)]);
  assert.ok(event.value.toString() === value);
}

async function putAndGet() {
  await client.put('key').value('value');
  assert.deepEqual(await Promise.all(many(() => client.get('key').string())), many(() => 'value'));
}

async function largeRange() {
  for (let number = 0; number < LARGE_KEYS; number++) {
    await client.put(`large/${number}`).value(LARGE);
  }
  const values = Object.values(await client.getAll().prefix('large/').strings());
  assert.equal(values.filter((value) => value === LARGE).length, LARGE_KEYS);
}

async function refusal() {
  await assert.rejects(client.get('key').revision(2 ** 40).string(), /is a future revision/);
}

async function events() {
  const watcher = await watch();
  for (const value of ['first', LARGE, 'last']) {
    await expectEvent(watcher, value);
  }
  await watcher.cancel();
}

async function keepAlive() {
  const lease = client.lease(5);
  lease.on('keepaliveFailed', assert.ifError);
  for (let count = 0; count < 2; count++) {
    const [renewal] = await once(lease, 'keepaliveSucceeded');
    assert.equal(renewal.TTL, '5');
  }
  lease.removeAllListeners();
  await lease.revoke();
}

async function cancellation() {
  const watcher = await watch();
  // Only grpc-js itself can cancel a call. Its client uses the same connection as the watch.
  await client.pool.withConnection('KV', async ({ client: kv }) => {
    const calls = [];
    // The first response cancels the others, which are then in every state.
    const call = (resolve) => calls.push(kv.range({ key: Buffer.from('large/0') }, resolve));
    const errors = many(() => new Promise(call));
    await Promise.race(errors);
    calls.forEach((started) => started.cancel());
    for (const error of await Promise.all(errors)) {
      assert.ok(!error || error.code === grpc.status.CANCELLED, error);
    }
  });
  await expectEvent(watcher, 'after');
  await largeRange();
}

async function main() {
  setTimeout(() => assert.fail('the checks take too long'), TIMEOUT_MILLISECONDS);
  const checks = [putAndGet, largeRange, refusal, events, keepAlive, cancellation];
  for (const check of checks) {
    await check();
  }
  console.log(`${checks.length} passed`);
  process.exit(0);
}

main();
