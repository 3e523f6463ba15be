// Workers that increment one counter, each with its own ioredis connection; see libraries.bats for their output.
//
//     node counting.js redlock|limiter proxy|sentinel HOST:PORT[,HOST:PORT...] STOP_FILE
const assert = require('node:assert/strict');
const fs = require('node:fs');
const {setTimeout: sleep} = require('node:timers/promises');
const Redis = require('ioredis');
const Redlock = require('redlock');
const {RateLimiterRedis, RateLimiterRes} = require('rate-limiter-flexible');

const WORKERS = 3;
const PAUSE_MS = 20; // leaves CPU time for the servers
const TTL_S = 600; // nothing expires during the test
const POINTS = 15;

const [library, route, addressList, stopFile] = process.argv.slice(2);
const name = `${library}-${route}`;
const addresses = addressList.split(',').map(address => address.split(':'))
    .map(([host, port]) => ({host, port: Number(port)}));

// After it has reconnected, ioredis resends the command that had no reply.
function connect() {
    if (route === 'proxy')
        return new Redis({...addresses[0], password: process.env.PROXY_PASSWORD,
            retryStrategy: () => assert.fail('kvproxy has closed the connection')});
    const client = new Redis({sentinels: addresses, name: 'cache', maxRetriesPerRequest: null});
    client.connections = 0;
    return client.on('error', () => {}).on('ready', () => client.connections++);
}

// The lock guards a GET and a SET. Both are idempotent, so the count is exact on either route.
function redlockCounter(client) {
    const redlock = new Redlock([client], {retryCount: -1, retryDelay: PAUSE_MS, retryJitter: PAUSE_MS});
    redlock.on('clientError', error => process.nextTick(() => { throw error; }));
    return async () => {
        const lock = await redlock.lock(`${name}:lock`, TTL_S * 1000);
        const count = Number(await client.get(name)) + 1;
        await lock.extend(TTL_S * 1000);
        await client.set(name, count);
        console.log(String(count));
        const connections = client.connections;
        // A resent release finds no lock.
        await lock.unlock().catch(error => assert.notEqual(client.connections, connections, error));
    };
}

// The limiter counts the attempts that it rejects too.
function limiterCounter(client) {
    const limiter = new RateLimiterRedis({storeClient: client, points: POINTS, duration: TTL_S});
    client.once('ready', () => client.on('ready', () => console.log('uncertain')));
    return async () => {
        const [isAllowed, result] = await limiter.consume(name).then(result => [true, result], result => [false, result]);
        if (!(result instanceof RateLimiterRes))
            throw result;
        assert.equal(isAllowed, result.consumedPoints <= POINTS);
        assert.ok(result.msBeforeNext > 0);
        console.log(String(result.consumedPoints));
    };
}

async function work() {
    const client = connect();
    const increment = {redlock: redlockCounter, limiter: limiterCounter}[library](client);
    while (!fs.existsSync(stopFile)) {
        await increment();
        await sleep(PAUSE_MS);
    }
    client.disconnect();
}

for (let i = 0; i < WORKERS; i++)
    work();
