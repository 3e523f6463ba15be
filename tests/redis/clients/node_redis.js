// An application of node-redis: node node_redis.js plain|sentinel|cluster HOST:PORT[,HOST:PORT...]
// Expects the key from-kv to be "hello", and leaves app/greeting and app/visits.
const assert = require('node:assert/strict');
const redis = require('redis');

const mode = process.argv[2];
const addresses = process.argv[3].split(',').map(address => address.split(':'))
    .map(([host, port]) => ({host, port: Number(port)}));

async function connect() {
    const client = mode === 'cluster' ? redis.createCluster({rootNodes: addresses.map(socket => ({socket}))})
        : mode === 'sentinel' ? redis.createSentinel({name: 'cache', sentinelRootNodes: addresses})
        : redis.createClient({socket: addresses[0]});
    await client.on('error', error => { throw error; }).connect();
    return client;
}

async function main() {
    const client = await connect();
    assert.equal(await client.get('from-kv'), 'hello');
    assert.equal(await client.set('app/greeting', 'hello world', {EX: 1000, NX: true}), 'OK');
    assert.equal(await client.set('app/greeting', 'other', {NX: true}), null);
    assert.equal(await client.persist('app/greeting'), 1);
    await assert.rejects(client.incr('app/greeting'), /not an integer/);
    const counts = await Promise.all(Array.from({length: 42}, () => client.incr('app/visits')));
    assert.deepEqual(counts, Array.from({length: 42}, (_, i) => i + 1));
    assert.deepEqual(await client.multi().set('{t}a', 'x').get('{t}a').del('{t}a').exec(), ['OK', 'x', 1]);

    const keys = Array.from({length: 50}, (_, i) => `sess:${i}//x`);
    await Promise.all(keys.map(key => client.setEx(key, 1000, key)));
    assert.deepEqual(await Promise.all(keys.map(key => client.get(key))), keys);
    if (mode === 'plain') {
        const found = new Set();
        for await (const batch of client.scanIterator({MATCH: 'sess:*', COUNT: 20, TYPE: 'string'}))
            batch.forEach(key => found.add(key));
        assert.deepEqual(found, new Set(keys));

        const other = await connect();
        await client.watch(keys[0]);
        await other.set(keys[0], 'changed');
        await assert.rejects(client.multi().set(keys[0], 'lost').exec(), redis.WatchError);
        assert.deepEqual(await client.mGet([keys[0], 'missing']), ['changed', null]);
        await other.close();
    }
    assert.deepEqual(await Promise.all(keys.map(key => client.unlink(key))), keys.map(() => 1));
    await client.close();
}

main();
