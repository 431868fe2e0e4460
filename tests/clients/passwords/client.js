'use strict';

const { readFileSync } = require('node:fs');
const { Etcd3 } = require('etcd3');

const [urls, ca, username, password] = process.argv.slice(2);

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const client = new Etcd3({
    hosts: urls.split(','),
    credentials: { rootCertificate: readFileSync(ca) },
    auth: { username, password },
  });
  const lease = client.lease(10).on('lost', fail);
  await lease.put('alive').value('');
  const watcher = await client.watch().key('ping').create();
  watcher.on('put', ({ value }) => console.log(`event ${value}`)).on('error', fail);
  console.log('ready');
}

main().catch(fail);
