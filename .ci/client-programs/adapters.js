// The clients for Node.js behind the few calls that node.js makes. The settings are those of docs/clients.md.
const { randomUUID } = require('crypto');
const Redlock = require('redlock');

const NOT_EXECUTED = /^(BUSY|CLUSTERDOWN) /;
const UNKNOWN = /^UNKNOWN |Command timed out|Socket closed|socket has been closed|Connection is closed|connection close|ECONNREFUSED|ECONNRESET|EPIPE|offline/i;
const pause = attempt => Math.min(attempt * 50, 1000);
const sleep = milliseconds => new Promise(done => setTimeout(done, milliseconds));

async function repeatedIf(mayRepeat, what) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await what();
    } catch (error) {
      if (attempt === 20 || !mayRepeat(error.message)) throw error;
      await sleep(pause(attempt));
    }
  }
}

// Executes a command at most once.
const repeated = what => repeatedIf(error => NOT_EXECUTED.test(error), what);
// Repeats work that may safely run twice, also if its outcome is not known.
const idempotent = what => repeatedIf(error => NOT_EXECUTED.test(error) || UNKNOWN.test(error), what);

function ioredis(port) {
  const Redis = require('ioredis');
  const settings = {
    port,
    retryStrategy: pause,
    autoResendUnfulfilledCommands: false,
    // Without it, a command of a lost connection is never settled.
    commandTimeout: 6000,
  };
  const client = new Redis(settings);
  client.on('error', () => {});
  const redlock = new Redlock([client], { retryCount: 0 });
  return {
    client,
    ready: () => idempotent(() => client.ping()),
    pipeline: commands => idempotent(async () => {
      const pipeline = client.pipeline();
      for (const [name, ...words] of commands) pipeline[name](...words);
      return (await pipeline.exec()).map(([error, reply]) => {
        if (error) throw error;
        return reply;
      });
    }),
    scan: pattern => idempotent(async () => {
      const keys = [];
      for await (const page of client.scanStream({ match: pattern, count: 100 })) keys.push(...page);
      return keys;
    }),
    eval: script => repeated(() => client.eval(script, 0)),
    // WATCH ends with its connection, so nothing may be repeated on another one.
    watcher() {
      const own = new Redis({ ...settings, enableOfflineQueue: false });
      own.on('error', () => {});
      return {
        watch: key => own.watch(key),
        get: key => own.get(key),
        set: async (key, value) => {
          const replies = await own.multi().set(key, value).exec();
          return replies !== null && replies.every(([error]) => !error);
        },
      };
    },
    async lock(name, milliseconds) {
      const lock = await redlock.lock(name, milliseconds).catch(() => null);
      return lock && (() => lock.unlock().catch(() => {}));
    },
    limiter: {},
  };
}

function nodeRedis(createClient, port) {
  const settings = { socket: { host: '127.0.0.1', port, reconnectStrategy: pause } };
  const connect = options => {
    const client = createClient({ ...settings, ...options });
    client.on('error', () => {});
    return [client, client.connect()];
  };
  const [client, connected] = connect({});
  const release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
  return {
    client,
    ready: () => connected,
    // Commands of one tick are sent together.
    pipeline: commands => idempotent(() => Promise.all(commands.map(words => client.sendCommand(words)))),
    scan: pattern => idempotent(async () => {
      const keys = [];
      for await (const found of client.scanIterator({ MATCH: pattern, COUNT: 100 })) keys.push(found);
      // Versions from 5 on return pages.
      return keys.flat();
    }),
    eval: script => repeated(() => client.eval(script)),
    watcher() {
      const [own] = connect({ disableOfflineQueue: true });
      return {
        watch: key => own.watch(key),
        get: key => own.get(key),
        set: async (key, value) => (await own.multi().set(key, value).exec()) !== null,
      };
    },
    async lock(name, milliseconds) {
      const token = randomUUID();
      const taken = await client.set(name, token, { NX: true, PX: milliseconds }).catch(() => null);
      return taken && (() => idempotent(() => client.eval(release, { keys: [name], arguments: [token] })));
    },
    limiter: { useRedisPackage: true },
  };
}

module.exports = {
  idempotent,
  repeated,
  sleep,
  connect: {
    ioredis,
    'node-redis-4': port => nodeRedis(require('node-redis-4').createClient, port),
    'node-redis-5': port => nodeRedis(require('node-redis-5').createClient, port),
    'node-redis-6': port => nodeRedis(require('node-redis-6').createClient, port),
  },
};
