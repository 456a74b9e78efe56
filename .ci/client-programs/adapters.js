// The clients for Node.js behind the few calls that node.js makes. The settings are those of docs/clients.md.
const { randomUUID } = require('crypto');
const Redlock = require('redlock');

const TEMPORARY = /^(BUSY|CLUSTERDOWN|UNKNOWN) /;
const LOST = /Socket closed|socket has been closed|Connection is closed|connection close|ECONNREFUSED|ECONNRESET|EPIPE|offline/i;
const pause = attempt => Math.min(attempt * 50, 1000);
const sleep = milliseconds => new Promise(done => setTimeout(done, milliseconds));

// Repeats a command, for clients that do not.
async function repeated(what) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await what();
    } catch (error) {
      if (attempt === 20 || !(TEMPORARY.test(error.message) || LOST.test(error.message))) throw error;
      await sleep(pause(attempt));
    }
  }
}

function ioredis(port) {
  const Redis = require('ioredis');
  const errorCounts = new WeakMap();
  let highestCount = 0; // since the latest pause
  const settings = {
    port,
    retryStrategy(failedConnections) {
      const attempt = Math.max(failedConnections, highestCount);
      highestCount = 0;
      return pause(attempt);
    },
    reconnectOnError({ message, command }) {
      const count = (errorCounts.get(command.args) ?? 0) + 1;
      if (count === 20 || !TEMPORARY.test(message)) return false;
      errorCounts.set(command.args, count);
      highestCount = Math.max(highestCount, count);
      return 2; // connect again, and repeat the command
    },
  };
  const client = new Redis(settings);
  // Repeated alone, a command would run after later ones of its pipeline.
  const whole = new Redis({ ...settings, reconnectOnError: null });
  for (const each of [client, whole]) each.on('error', () => {});
  const redlock = new Redlock([client], { retryCount: 0 });
  return {
    client,
    ready: () => client.ping(),
    // ioredis gives up a pipeline that was partly answered.
    pipeline: commands => repeated(async () => {
      const pipeline = whole.pipeline();
      for (const [name, ...words] of commands) pipeline[name](...words);
      return (await pipeline.exec()).map(([error, reply]) => {
        if (error) throw error;
        return reply;
      });
    }),
    async scan(pattern) {
      const keys = [];
      for await (const page of client.scanStream({ match: pattern, count: 100 })) keys.push(...page);
      return keys;
    },
    del: keys => client.del(keys),
    get: key => client.get(key),
    eval: script => client.eval(script, 0),
    // WATCH ends with its connection, so nothing may be repeated on another one.
    watcher() {
      const own = new Redis({
        ...settings,
        reconnectOnError: null,
        enableOfflineQueue: false,
        autoResendUnfulfilledCommands: false,
        // Without it, a command of a lost connection is never settled.
        commandTimeout: 6000,
      });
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
    pipeline: commands => repeated(() => Promise.all(commands.map(words => client.sendCommand(words)))),
    scan: pattern => repeated(async () => {
      const keys = [];
      for await (const found of client.scanIterator({ MATCH: pattern, COUNT: 100 })) keys.push(found);
      // Version 5 returns pages.
      return keys.flat();
    }),
    del: keys => repeated(() => client.del(keys)),
    get: key => repeated(() => client.get(key)),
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
      return taken && (() => repeated(() => client.eval(release, { keys: [name], arguments: [token] })));
    },
    limiter: { useRedisPackage: true },
  };
}

module.exports = {
  repeated,
  sleep,
  connect: {
    ioredis,
    'node-redis-4': port => nodeRedis(require('node-redis-4').createClient, port),
    'node-redis-5': port => nodeRedis(require('node-redis-5').createClient, port),
  },
};
