// A client for Node.js, its locks and a rate limiter against a cluster whose leaders are killed.
//
// Usage: node.js CLIENT SECONDS PORT…, where the first port is that of the load balancer.
const assert = require('assert');
const { RateLimiterRedis } = require('rate-limiter-flexible');
const { connect, idempotent, repeated, sleep } = require('./adapters.js');

const LOCK_MILLISECONDS = 4000;
const [name, ...numbers] = process.argv.slice(2);
const [seconds, balancer, ...nodes] = numbers.map(Number);
const until = performance.now() + seconds * 1000;
const isOver = () => performance.now() >= until;
const key = text => `${name}:${text}`;
const remove = (redis, keys) => idempotent(() => redis.client.del(keys));
const numberIn = async (redis, key) => Number(await idempotent(() => redis.client.get(key)));

// A write with an unknown outcome is not repeated.
async function executesOnce(redis) {
  await remove(redis, [key('once')]);
  await assert.rejects(redis.eval(`redis.call('incr', '${key('once')}') return redis.error_reply('UNKNOWN staged')`));
  const counted = await numberIn(redis, key('once'));
  assert(counted <= 1, `executed ${counted} times`);
}

// Each increment counts at most once, and each acknowledged one counts.
async function counts(redis) {
  await remove(redis, [key('count')]);
  let sent = 0;
  let acknowledged = 0;
  while (!isOver() || acknowledged === 0) {
    sent++;
    await repeated(() => redis.client.incr(key('count'))).then(() => acknowledged++, () => {});
    await sleep(1);
  }
  const counted = await numberIn(redis, key('count'));
  assert(acknowledged <= counted && counted <= sent, `${counted} of ${sent}, ${acknowledged} acknowledged`);
}

// Writes much more than it reads in between, in one pipeline.
async function pipelines(redis) {
  const large = 'x'.repeat(256 << 10);
  const commands = [['set', key('large'), large]];
  for (let round = 0; round < 10; round++) commands.push(['get', key('large')], ['set', key('large'), large]);
  const replies = await redis.pipeline(commands);
  assert(replies.every((reply, at) => reply === (at % 2 ? large : 'OK')));
  const counts = [...Array(1000).keys()].map(String);
  const before = await redis.pipeline(counts.map(count => ['set', key('small'), count, 'GET']));
  assert.deepStrictEqual(before.slice(1), counts.slice(0, -1), 'replies are in order');
}

async function scans(redis) {
  const keys = [...Array(2000).keys()].map(number => key(`key:${number}`));
  await redis.pipeline(keys.map(key => ['set', key, 'x']));
  assert.deepStrictEqual(new Set(await redis.scan(key('key:*'))), new Set(keys));
  await remove(redis, keys);
}

async function limits(redis) {
  const options = { storeClient: redis.client, points: 10, duration: 3600, keyPrefix: key('limit'), ...redis.limiter };
  const limiter = new RateLimiterRedis(options);
  const hits = [];
  for (const _ of Array(15)) {
    const hit = () => limiter.consume(`${process.pid}:${limits.round}`).then(() => true);
    // A refusal is no error.
    hits.push(await idempotent(() => hit().catch(refused => (refused instanceof Error ? Promise.reject(refused) : false))));
  }
  limits.round++;
  // A hit whose reply was lost may have been counted twice.
  const allowed = hits.filter(Boolean).length;
  assert(allowed <= 10 && allowed >= 5 && !hits.slice(10).some(Boolean), hits.join());
}
limits.round = 0;

// Increments a counter with WATCH, in competition with others; returns how often.
async function transactions(redis) {
  const own = redis.watcher();
  let done = 0;
  while (!isOver() || done === 0) {
    try {
      await own.watch(key('counter'));
      const number = Number(await own.get(key('counter')));
      if (await own.set(key('counter'), String(number + 1))) done++;
    } catch {
      // The counter was changed, or the connection was lost: read it again.
      await sleep(5);
    }
  }
  return done;
}

// Contends for one lock; fails if two clients hold it together, unless the first one's has expired.
const held = { until: 0, taken: 0 };
async function locks(redis) {
  while (!isOver() || held.taken === 0) {
    const expires = performance.now() + LOCK_MILLISECONDS;
    const unlock = await redis.lock(key('lock'), LOCK_MILLISECONDS);
    if (unlock) {
      assert(performance.now() >= held.until, 'two clients hold one lock');
      held.until = expires;
      held.taken++;
      await sleep(Math.random() * 10);
      if (held.until === expires) held.until = 0;
      await unlock();
    }
    await sleep(5);
  }
}

// A command that is always refused must fail in the end, after pauses that grow.
async function lastingOverload(redis) {
  await redis.ready();
  const begun = performance.now();
  // A lost connection ends the attempts early, and they begin again.
  const always = () => redis.eval("return redis.error_reply('BUSY always')").catch(error => {
    if (!/^(BUSY|CLUSTERDOWN) /.test(error.message)) throw error;
    return 'refused';
  });
  assert.strictEqual(await idempotent(always), 'refused');
  // The 19 pauses add up to 9.5 s, and to 0.95 s if they do not grow. A slow machine only makes them longer.
  assert(performance.now() - begun > 5000, 'the pauses grow');
}

async function main() {
  const redis = connect[name](balancer);
  await redis.ready();
  await remove(redis, [key('counter')]);
  await executesOnce(redis);
  const everything = async () => {
    do {
      for (const what of [pipelines, scans, limits]) await what(redis);
      await sleep(500);
    } while (!isOver());
  };
  const directly = nodes.map(async node => {
    const direct = connect[name](node);
    await direct.ready();
    await locks(direct);
  });
  const refused = lastingOverload(connect[name](balancer));
  const others = [everything(), counts(redis), refused, ...directly];
  const [first, second] = await Promise.all([transactions(redis), transactions(redis), ...others]);
  const counted = await numberIn(redis, key('counter'));
  console.log(`${name}: ${first + second} transactions, ${held.taken} locks`);
  // A transaction whose reply was lost may have been executed.
  assert(counted >= first + second, `the counter is ${counted}`);
}

main().then(
  () => process.exit(),
  error => {
    console.error(`${name}:`, error);
    process.exit(1);
  },
);
