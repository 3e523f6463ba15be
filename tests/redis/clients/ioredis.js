// An application of ioredis: node ioredis.js plain|sentinel|cluster HOST:PORT[,HOST:PORT...]
// Expects the key from-kv to be "hello", and leaves app/greeting and app/visits.
const assert = require('node:assert/strict');
const Redis = require('ioredis');

const mode = process.argv[2];
const addresses = process.argv[3].split(',').map(address => address.split(':'))
    .map(([host, port]) => ({host, port: Number(port)}));

function connect() {
    const client = mode === 'cluster' ? new Redis.Cluster(addresses)
        : new Redis(mode === 'sentinel' ? {sentinels: addresses, name: 'cache', failoverDetector: true} : addresses[0]);
    return client.on('error', error => { throw error; });
}

async function main() {
    const client = connect();
    assert.equal(await client.get('from-kv'), 'hello');
    assert.equal(await client.set('app/greeting', 'hello world', 'EX', 1000, 'NX'), 'OK');
    assert.equal(await client.set('app/greeting', 'other', 'NX'), null);
    assert.equal(await client.persist('app/greeting'), 1);
    await assert.rejects(client.incr('app/greeting'), /not an integer/);
    const counts = await Promise.all(Array.from({length: 42}, () => client.incr('app/visits')));
    assert.deepEqual(counts, Array.from({length: 42}, (_, i) => i + 1));

    const bytes = Buffer.alloc(1 << 20, Buffer.from([0, 255, 13, 10]));
    assert.deepEqual(await client.multi().set('{t}a', bytes).getBuffer('{t}a').del('{t}a').exec(),
        [[null, 'OK'], [null, bytes], [null, 1]]);

    const keys = Array.from({length: 50}, (_, i) => `sess:${i}//x`);
    await Promise.all(keys.map(key => client.setex(key, 1000, key)));
    assert.deepEqual(await Promise.all(keys.map(key => client.get(key))), keys);
    const found = new Set();
    for (const node of mode === 'cluster' ? client.nodes('master') : [client])
        for await (const batch of node.scanStream({match: 'sess:*', count: 20}))
            batch.forEach(key => found.add(key));
    assert.deepEqual(found, new Set(keys));
    assert.deepEqual(await Promise.all(keys.map(key => client.unlink(key))), keys.map(() => 1));
    assert.equal(await client.quit(), 'OK');
}

main();
