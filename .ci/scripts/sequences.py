"""Generates the random sequences of commands, transactions and scripts that `differential` sends.

Invariant: apart from remaining lifetimes, no reply depends on the speed of the machine. A lifetime is invalid, over at once,
or longer than any run. Different lifetimes are far apart, so that `GT` and `LT` have one outcome.
"""

import hashlib
import random
import time
from typing import NamedTuple

COMMANDS_PER_SEQUENCE = 25
SECONDS = 1
MILLISECONDS = 1000
# Absolute times lie behind the end of every relative lifetime.
FAR_FUTURE = int(time.time()) + 10**8

COMMON_KEYS = ["a", "b", "c", "n"]
KEYS = [*COMMON_KEYS, "", b"k\x00\xff\r\n", "a*"]
TEXTS = ["", "abc", "hello world", "a,,b", "k1=v1;k2=v2", b"\x00\xff\r\n", '{"a":[1,2],"b":"x"}', "x" * 300]
NUMBERS = ["0", "1", "-1", "10", "007", "+5", " 1", "1 ", "-0", "3.5", "0.25", "1e3", 2**63 - 1, -(2**63), 2**63]
SMALL_INTEGERS = [0, 1, -1, 2, 5, -3, 100, -100]
ODD_INTEGERS = [2**31, 2**63 - 1, -(2**63), 2**63, "1.0", "", "x", "+1", "01", " 1", "-0"]
# Fractions are exact in binary, because Redis rounds others as the processor does.
FLOATS = ["1", "-1", "0.5", "-0.25", "1e2", "2.5E1", ".5", "5.", "+3", "0", "-0", "inf", "nan", "x", "", " 1", "1e"]
GLOBS = ["*", "a*", "?", "[ab]", "[^a]", "[a-c]", "[c-a]", "a\\*", "[", "\\", "*\r\n", "[]", "k*"]
LUA_PATTERNS = ["[^,]*", "%w+", "^a", "(%w+)=(%w+)", "%d", "", "()l", "%b{}", "%f[%w]%w", ".-,", "%s*$", "[", "%"]
JSON_TEXTS = ["[1,2.5,-3e2]", '{"a":{"b":null}}', '"\\u00e9\\n/"', "[]", "{}", "true", "007", "[1,", "", b'"\xff"']

# Each of these runs the command in its arguments.
CALL = "return redis.call(unpack(ARGV))"
PROTECTED_CALL = "local reply = redis.pcall(unpack(ARGV)) return {type(reply), reply}"


class Script(NamedTuple):
    """A script, its number of keys, and the names of the methods of `Generator` that make its arguments."""

    text: str
    keys: int = 0
    arguments: str = ""


LOCKS_AND_LIMITERS = [
    Script("if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0", 1, "value"),
    Script("return redis.call('set', KEYS[1], ARGV[1], 'NX', 'EX', ARGV[2]) or redis.call('get', KEYS[1])", 1, "value lifetime"),
    Script("return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('expire', KEYS[1], ARGV[2])", 1, "value lifetime"),
    Script(
        """local count = redis.call('incr', KEYS[1])
        if count == 1 then redis.call('expire', KEYS[1], ARGV[1]) end
        return {count > 3, redis.call('ttl', KEYS[1]) > 0}""",
        1,
        "lifetime",
    ),
    Script(
        """local old = redis.call('get', KEYS[1])
        if old and old ~= ARGV[1] then return {0, old} end
        return {1, redis.call('set', KEYS[1], ARGV[2], 'KEEPTTL')}""",
        1,
        "value value",
    ),
    Script(
        """local funds = tonumber(redis.call('get', KEYS[1]) or 0)
        if not funds or funds < 1 or funds > 1e9 then return redis.error_reply('LOW funds') end
        redis.call('decrby', KEYS[1], 1)
        return {redis.call('incrby', KEYS[2], 1) > 0, funds}""",
        2,
    ),
]

KEY_ACCESS = [
    Script("return redis.call('mget', unpack(KEYS))", 3),
    Script("redis.call('append', ARGV[1], 'x') return redis.call('mget', ARGV[1], 'n', KEYS[1])", 1, "key"),
    Script("return redis.call('get', redis.call('get', KEYS[1]) or 'b')", 1),
    Script("redis.call('set', KEYS[1], 1) redis.call('rename', KEYS[1], KEYS[2]) return redis.call('mget', unpack(KEYS))", 2),
    Script("redis.call('del', KEYS[1]) return {redis.call('exists', KEYS[1]), redis.call('ttl', KEYS[1])}", 1),
    Script("redis.call('set', KEYS[1], 1) return redis.call('randomkey') ~= false", 1),
    Script("redis.call('set', KEYS[1], ARGV[1] / 4) return redis.call('get', KEYS[1])", 1, "small_integer"),
    Script("#!lua flags=no-writes\nreturn redis.pcall('set', KEYS[1], 'x')", 1),
    Script("return {_G.KEYS[1], #KEYS, #ARGV, rawget(_G, 'cjson') ~= nil}", 1, "value"),
]

ERROR_HANDLING = [
    Script("redis.call('set', KEYS[1], ARGV[1]) error('stop')", 1, "value"),
    Script("redis.call('set', KEYS[1], ARGV[1]) return redis.call('nosuch')", 1, "value"),
    Script("local ok, reply = pcall(redis.call, 'incr', KEYS[1]) return ok or 'failed: ' .. reply", 1),
    Script("local ok, problem = pcall(redis.call, 'append', KEYS[1]) return {ok, type(problem)}", 1),
    Script("local reply = redis.pcall('incr', KEYS[1]) return type(reply) == 'table' and reply.err", 1),
    Script("return {xpcall(function() error('inner', 0) end, function(text) return text .. '!' end)}"),
    Script("local ok, problem = pcall(error, {code = 7}) return {ok, problem.code}"),
    Script("return select(2, pcall(function() error('here') end))"),
    Script("error(redis.error_reply('MINE failed'))"),
    Script("return assert(tonumber(ARGV[1]), 'no number') > 0", 0, "value"),
    Script("return redis.call('get', {})"),
    Script("return undefined"),
    Script("leaked = 1"),
    Script("string.len = nil"),
    Script("return ("),
]

CONVERSIONS = [
    Script("return {1, 2.9, -2.9, 'x', true, false, {ARGV[1], {}}, nil, 5}", 0, "value"),
    Script("return {redis.status_reply('OK'), redis.status_reply('FINE'), {err = 'MINE nested'}}"),
    Script("redis.setresp(3) return {redis.call('get', KEYS[1]) == nil and 1 or 0, redis.call('exists', KEYS[1])}", 1),
    Script("redis.setresp(3) return {true, false}"),
    Script("return {map = {field = ARGV[1]}}", 0, "value"),
    Script("return {double = 1.5}"),
    Script("return {{big_number = '12'}, {set = {[ARGV[1]] = true}}, {double = 1 / 0}}", 0, "value"),
    Script("return {verbatim_string = {format = 'md', string = ARGV[1]}}", 0, "value"),
    Script("return {tostring(tonumber(ARGV[1])), tostring(1e15), tostring(2^53), 10 / 4 .. ''}", 0, "value"),
]

LIBRARIES = [
    Script("local ok, value = pcall(cjson.decode, ARGV[1]) return ok and cjson.encode(value)", 0, "json"),
    Script("return cjson.decode(cjson.encode({token = ARGV[1]})).token", 0, "value"),
    Script("return cjson.encode({ARGV[1], 1 / 3, 1e20, true, cjson.null, {}})", 0, "value"),
    Script(
        """local ok, value = pcall(cjson.decode, redis.call('get', KEYS[1]) or '{}')
        return ok and type(value) == 'table' and cjson.encode(value.a or {})""",
        1,
    ),
    Script("return cmsgpack.pack({ARGV[1], 1.5, 0.1, -3, 70000, true, {field = 1}})", 0, "value"),
    Script("return {cmsgpack.unpack(cmsgpack.pack(ARGV[1], {tonumber(ARGV[2]), {'x'}}))}", 0, "value small_integer"),
    Script(
        """local a, b = tonumber(ARGV[1]), tonumber(ARGV[2])
        return {bit.band(a, b), bit.bor(a, b), bit.bxor(a, b), bit.bnot(a), bit.tohex(a), bit.bswap(a),
            bit.lshift(a, b), bit.rshift(a, b), bit.arshift(a, b), bit.rol(a, b), bit.tobit(a * 2^31)}""",
        0,
        "small_integer small_integer",
    ),
    Script(
        """local words = {}
        for word in string.gmatch(ARGV[1], ARGV[2]) do
            words[#words + 1] = word
            if #words > 20 then break end
        end
        return words""",
        0,
        "text lua_pattern",
    ),
    Script("return {string.gsub(ARGV[1], ARGV[2], '<%0>', ARGV[3])}", 0, "text lua_pattern small_integer"),
    Script("return {string.gsub(ARGV[1], ARGV[2], string.upper)}", 0, "text lua_pattern"),
    Script("return {{ARGV[1]:find(ARGV[2], ARGV[3])}, {ARGV[1]:match(ARGV[2])}}", 0, "text lua_pattern small_integer"),
    Script(
        "return {ARGV[1]:sub(ARGV[2]), ARGV[1]:reverse(), string.rep(0, ARGV[2]), ARGV[1]:byte(1, 3)}",
        0,
        "text small_integer",
    ),
    Script("return {redis.sha1hex(ARGV[1]), string.format('%5s|%03d|%.2f|%x|%q', 'a', 7, 1 / 3, 255, ARGV[1])}", 0, "value"),
    Script(
        "table.sort(ARGV) table.insert(ARGV, 1, 'x') return {table.remove(ARGV), table.concat(ARGV, ',')}",
        0,
        "float float float",
    ),
    Script("return {math.floor(ARGV[1] / 3), math.ceil(ARGV[1] / 3), math.max(ARGV[1], 2), ARGV[1] % 3}", 0, "small_integer"),
]

SCRIPTS = LOCKS_AND_LIMITERS * 3 + KEY_ACCESS + ERROR_HANDLING + CONVERSIONS + LIBRARIES


def digest(text):
    """Returns the name of a script for `EVALSHA`."""
    return hashlib.sha1(text.encode()).hexdigest()


class Generator(random.Random):
    """Makes one sequence from a seed. A command is a list of words."""

    def __init__(self, seed, has_exact_times):
        super().__init__(seed)
        self._has_exact_times = has_exact_times
        self._distinct_seconds = iter(self.sample(range(10_000, 10**7, 10_000), 500))

    def sequence(self):
        """Returns random commands, followed by commands that show the final state."""
        commands = []
        while len(commands) < COMMANDS_PER_SEQUENCE:
            commands += self.weighted({self.single: 70, self.loaded_script: 5, self.whole_store: 6, self.transaction: 19})
        return [*commands, ["MGET", *KEYS], *(["TTL", key] for key in KEYS)]

    def weighted(self, weights):
        """Calls one of the functions, and returns its result."""
        return self.choices(list(weights), weights.values())[0]()

    def one_of(self, *values):
        """Returns one of the arguments."""
        return self.choice(values)

    def repeated(self, make):
        """Joins one to three lists of words."""
        return [word for _ in range(self.randint(1, 3)) for word in make()]

    # Words.

    def key(self):
        """Returns a key, mostly one of a few."""
        return self.choice(COMMON_KEYS if self.random() < 0.9 else KEYS)

    def value(self):
        """Returns a value to store."""
        return self.choice(TEXTS + NUMBERS)

    def text(self):
        """Returns a value that is no number."""
        return self.choice(TEXTS)

    def small_integer(self):
        """Returns a valid integer."""
        return self.choice(SMALL_INTEGERS)

    def integer(self):
        """Returns an integer, which may be extreme or malformed."""
        return self.choice(SMALL_INTEGERS if self.random() < 0.7 else ODD_INTEGERS)

    def float(self):
        """Returns a decimal number, which may be malformed."""
        return self.choice(FLOATS)

    def json(self):
        """Returns a JSON text, which may be malformed."""
        return self.choice(JSON_TEXTS)

    def lua_pattern(self):
        """Returns a pattern, which may be malformed."""
        return self.choice(LUA_PATTERNS)

    def lifetime(self, unit=SECONDS):
        """Returns a relative time."""
        if self.random() < 0.2:
            return self.one_of(0, -1, -5000, "x", "1.5", "", 2**63 - 1, 2**63)
        return next(self._distinct_seconds) * unit

    def moment(self, unit):
        """Returns an absolute time. Equal times compare as equal only in a cluster that stores them exactly."""
        if self.random() < 0.25:
            return self.one_of(0, -1, 1, 10**9 * unit, "x", 2**63)
        offset = self.one_of(0, 10_000, 20_000) if self._has_exact_times else next(self._distinct_seconds)
        return (FAR_FUTURE + offset) * unit

    def expiry(self):
        """Returns an option of `SET` or `GETEX` that sets a lifetime."""
        unit, relative, absolute = self.one_of((SECONDS, "EX", "EXAT"), (MILLISECONDS, "px", "PXAT"))
        return [relative, self.lifetime(unit)] if self.random() < 0.5 else [absolute, self.moment(unit)]

    def set_option(self):
        """Returns any option of `SET`."""
        return self.expiry() if self.random() < 0.35 else [self.one_of("NX", "XX", "GET", "KEEPTTL")]

    # Commands.

    def write(self):
        """Returns a command that stores values."""
        return self.one_of(
            ["SET", self.key(), self.value()],
            ["SET", self.key(), self.value()],
            ["set", self.key(), self.value(), *self.expiry()],
            ["SET", self.key(), self.value(), *self.repeated(self.set_option)],
            [self.one_of("SETNX", "GETSET", "APPEND"), self.key(), self.value()],
            [self.one_of("MSET", "MSETNX"), *self.repeated(lambda: [self.key(), self.value()])],
            ["SETRANGE", self.key(), self.one_of(0, 1, 3, 20, -1, "x", 2**29, 2**62), self.value()],
        )

    def read(self):
        """Returns a command that changes nothing."""
        return self.one_of(
            [self.one_of("GET", "GET", "STRLEN", "TYPE"), self.key()],
            [self.one_of("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME"), self.key()],
            [self.one_of("MGET", "EXISTS", "TOUCH"), *self.repeated(lambda: [self.key()])],
            [self.one_of("GETRANGE", "SUBSTR"), self.key(), self.integer(), self.integer()],
            [self.one_of("PING", "ECHO"), self.value()],
        )

    def count(self):
        """Returns a command that changes a number."""
        return self.one_of(
            [self.one_of("INCR", "DECR"), self.key()],
            [self.one_of("INCRBY", "DECRBY"), self.key(), self.integer()],
            ["INCRBYFLOAT", self.key(), self.float()],
        )

    def move(self):
        """Returns a command that renames, copies or deletes keys."""
        return self.one_of(
            [self.one_of("RENAME", "RENAMENX"), self.key(), self.key()],
            ["COPY", self.key(), self.key(), *self.one_of([], [], ["REPLACE"], ["db", 0, "replace"], ["DB", "x"])],
            [self.one_of("DEL", "UNLINK"), *self.repeated(lambda: [self.key()])],
            ["GETDEL", self.key()],
        )

    def expire(self):
        """Returns a command that changes a lifetime."""
        unit, prefix = self.one_of((SECONDS, ""), (MILLISECONDS, "P"))
        conditions = self.choices(["NX", "XX", "GT", "LT", "gt"], k=self.one_of(0, 0, 1, 1, 1, 2))
        return self.one_of(
            [f"{prefix}EXPIRE", self.key(), self.lifetime(unit), *conditions],
            [f"{prefix}EXPIREAT", self.key(), self.moment(unit), *conditions],
            [f"{prefix}SETEX", self.key(), self.lifetime(unit), self.value()],
            ["GETEX", self.key(), *self.one_of([], ["PERSIST"], ["KEEPTTL"], self.expiry(), self.expiry())],
            ["PERSIST", self.key()],
        )

    def plain(self):
        """Returns a command on named keys, now and then with too few or too many words."""
        command = self.weighted({self.write: 6, self.read: 5, self.count: 3, self.move: 3, self.expire: 4})
        return self.choices([command, command[:-1], [*command, "extra"]], [96, 2, 2])[0]

    def script(self):
        """Returns `EVAL` or `EVAL_RO` of a typical script, or of one that runs a plain command."""
        name = "EVAL" if self.random() < 0.85 else "EVAL_RO"
        if self.random() < 0.35:
            return [name, self.one_of(CALL, PROTECTED_CALL), 0, *self.plain()]
        script = self.choice(SCRIPTS)
        keys = [self.key() for _ in range(script.keys)]
        arguments = [getattr(self, kind)() for kind in script.arguments.split()]
        return [name, script.text, script.keys, *keys, *arguments]

    # Groups of commands.

    def single(self):
        """Returns one plain command or script."""
        return [self.weighted({self.plain: 6, self.script: 4})]

    def loaded_script(self):
        """Returns commands that load a script and run it by its digest, or that name an unknown digest."""
        name, text, *rest = self.script()
        by_digest = [name.replace("EVAL", "EVALSHA"), digest(text), *rest]
        if self.random() < 0.1:
            return [["EVALSHA", digest("never loaded"), 0]]
        return [["SCRIPT", "LOAD", text], ["SCRIPT", "EXISTS", digest(text)], by_digest]

    def whole_store(self):
        """Returns a command on all keys. Redis counts expired keys until they are touched, so `EXISTS` comes first."""
        command = self.one_of(
            ["KEYS", self.choice(GLOBS)],
            ["DBSIZE"],
            ["SCAN", 0, "MATCH", self.choice(GLOBS), "COUNT", 10**6],
            ["SCAN", 0, "COUNT", 10**6, "TYPE", self.one_of("string", "list")],
            self.one_of(["SCAN", 0, "COUNT", 0], ["SCAN", "x"], ["FLUSHALL", "x"]),
            self.one_of(["FLUSHDB"], ["FLUSHALL", "ASYNC"]),
        )
        return [["EXISTS", *KEYS], command]

    def misplaced(self):
        """Returns a command that is unusual in a transaction."""
        return [self.one_of(["MULTI"], ["WATCH", "a"], ["UNWATCH"], ["NOSUCH"], ["SELECT", 0])]

    def stray_end(self):
        """Returns a command that ends a transaction or a `WATCH`, for use outside of a transaction."""
        return [self.one_of("EXEC", "DISCARD", "UNWATCH")]

    def transaction(self):
        """Returns a transaction, which may watch keys."""
        commands = []
        if self.random() < 0.4:
            commands += [["EXISTS", *KEYS], ["WATCH", self.key(), self.key()]]
            for _ in range(self.randint(0, 2)):
                commands += self.single()
            if self.random() < 0.1:
                commands.append(self.stray_end())
        commands.append(["MULTI"])
        for _ in range(self.randint(0, 5)):
            commands += self.weighted({self.single: 92, self.whole_store: 4, self.misplaced: 4})
        commands.append(["EXEC" if self.random() < 0.9 else "DISCARD"])
        if self.random() < 0.05:
            commands.append(self.stray_end())
        return commands
