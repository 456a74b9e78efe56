-- Prepares a new state of Lua. It receives the functions of `library.rs`, and returns the global variables of scripts and
-- the function that runs a script.
--
-- Scripts see only `globals`, through empty tables that cannot be changed, so no script affects a later one.

local native = ...
local globals, cjson, bit = {}, native.cjson, native.bit
local insert, abs, modf, resume = table.insert, math.abs, math.modf, coroutine.resume

-- Read-only tables

-- The contents of each read-only table, and what scripts see as its metatable.
local contents, hidden = {}, false

local function refuse()
  error('Attempt to modify a readonly table')
end

local function readonly(values)
  local proxy = setmetatable({}, { __index = values, __newindex = refuse, __metatable = hidden })
  contents[proxy] = values
  return proxy
end

hidden = readonly({})
local environment = readonly(globals)

function globals.rawget(values, key) return rawget(contents[values] or values, key) end
function globals.next(values, key) return next(contents[values] or values, key) end

function globals.pairs(values)
  if contents[values] then return globals.next, values, nil end
  return pairs(values)
end

function globals.rawset(values, ...)
  if contents[values] then refuse() end
  return rawset(values, ...)
end

function globals.setmetatable(values, ...)
  if contents[values] then refuse() end
  return setmetatable(values, ...)
end

function table.insert(values, ...)
  if contents[values] then refuse() end
  return insert(values, ...)
end

-- Errors

-- Returns an error as Redis raises it, and whether the script is over. Errors of this file get the line of the script.
local function describe(raised)
  local described, is_over = native.describe(raised)
  local text = type(described) == 'string' and described:match('^prelude:%d+: (.*)')
  local line = text and native.line()
  return line and 'user_script:' .. line .. ': ' .. text or text or described, is_over
end

-- Passes on the results of a protected call, unless the script is over.
local function caught(is_done, ...)
  if is_done then return true, ... end
  local raised, is_over = describe((...))
  if is_over then error(raised, 0) end
  return false, raised
end

local function with_text(is_done, ...)
  if is_done or type((...)) ~= 'table' or type((...).err) ~= 'string' then return is_done, ... end
  return false, (...).err
end

function globals.pcall(...) return with_text(caught(pcall(...))) end

function globals.xpcall(body, handler)
  return caught(xpcall(body, function(raised)
    local described, is_over = describe(raised)
    -- Limits are not checked while the error of a limit is handled.
    return is_over and described or handler(described)
  end))
end

function coroutine.resume(...) return caught(resume(...)) end

-- Each coroutine counts its own instructions, and may end before its first check.
for name, create in pairs({ create = coroutine.create, wrap = coroutine.wrap }) do
  coroutine[name] = function(body)
    native.charge()
    return create(body)
  end
end

-- Lua's library

function globals.unpack(values, first, last)
  if first == nil and last == nil then return unpack(values) end
  -- The size of a larger range overflows in Lua's function, which then crashes.
  if not (abs(tonumber(first) or 1) + abs(tonumber(last) or 0) < 2 ^ 30) then error('too many results to unpack') end
  return unpack(values, first, last)
end

function globals.loadstring(text, name)
  if type(text) == 'string' and text:byte() == 27 then return nil, 'only text can be loaded' end
  local loaded, message = loadstring(text, name)
  if not loaded then return nil, message end
  return setfenv(loaded, environment)
end

function globals.load(read, name)
  local pieces = {}
  for piece in read do
    if piece == '' then break end
    pieces[#pieces + 1] = piece
  end
  return globals.loadstring(table.concat(pieces), name or '=(load)')
end

-- The other options would last.
function globals.collectgarbage(option)
  return (option == nil or option == 'collect' or option == 'count') and collectgarbage(option) or 0
end

math.randomseed = native.randomseed

function math.random(low, high)
  local fraction = native.random() % 0x7fffffff / 0x7fffffff
  if not low then return fraction end
  low, high = modf(high and low or 1), modf(high or low)
  if low > high then error("bad argument to 'random' (interval is empty)") end
  return math.floor(fraction * (high - low + 1)) + low
end

-- The libraries of Redis

local function constant(value) return function() return value end end

local major, minor, patch = native.version:match('(%d+)%.(%d+)%.(%d+)')
local redis = {
  REDIS_VERSION = native.version, REDIS_VERSION_NUM = (major * 256 + minor) * 256 + patch,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  sha1hex = native.sha1hex,
  -- Scripts always replicate their effects, and there are no access lists and no debugger.
  replicate_commands = constant(true), set_repl = constant(), acl_check_cmd = constant(true),
  breakpoint = constant(false), debug = constant(),
}

function redis.pcall(...)
  local is_done, reply = caught(pcall(redis.call, ...))
  if is_done or type(reply) == 'table' then return reply end
  return { err = 'ERR ' .. reply }
end

function redis.log(level, ...)
  if select('#', ...) == 0 then error({ err = 'ERR redis.log() requires two arguments or more.' }) end
  level = tonumber(level)
  if level ~= 0 and level ~= 1 and level ~= 2 and level ~= 3 then error({ err = 'ERR Invalid debug level.' }) end
  local words = {}
  for place = 1, select('#', ...) do
    local word = select(place, ...)
    if type(word) == 'string' or type(word) == 'number' then insert(words, word) end
  end
  redis.call(cjson.null, level, table.concat(words, ' '))
end

function redis.status_reply(text)
  return type(text) == 'string' and { ok = text } or { err = 'ERR wrong number or type of arguments' }
end

function redis.error_reply(text)
  if type(text) ~= 'string' then return redis.status_reply() end
  text = text:gsub('^%-', '')
  -- Clients expect an error to begin with its kind.
  return { err = text:find(' ', 1, true) and text or 'ERR ' .. text }
end

function redis.setresp(version)
  version = tonumber(version)
  if version ~= 2 and version ~= 3 then error({ err = 'ERR RESP version must be 2 or 3.' }) end
  native.setresp(version)
end

-- The options of JSON that the running script has set. The last two have no effect.
local json_options = setmetatable(native.json_options, { __index = {
  encode_max_depth = 1000, decode_max_depth = 1000, encode_number_precision = 14, encode_invalid_numbers = false,
  sparse_convert = false, sparse_ratio = 2, sparse_safe = 10, encode_keep_buffer = true, decode_invalid_numbers = true,
} })

local function option(name, value)
  if value ~= nil then json_options[name] = value == 'on' or value ~= 'off' and value end
  return json_options[name]
end

for name in pairs(getmetatable(json_options).__index) do
  if name:find('code') then cjson[name] = function(value) return option(name, value) end end
end

function cjson.encode_sparse_array(convert, ratio, safe)
  return option('sparse_convert', convert), option('sparse_ratio', ratio), option('sparse_safe', safe)
end

function bit.tohex(number, digits)
  digits = bit.tobit(digits or 8)
  local hex = (digits < 0 and '%08X' or '%08x'):format(bit.tobit(number) % 2 ^ 32)
  return hex:sub(9 - math.min(abs(digits), 8))
end

for name in ('assert error gcinfo getmetatable ipairs rawequal select tonumber tostring type _VERSION'):gmatch('%S+') do
  globals[name] = _G[name]
end
for name, library in pairs({
  string = string, table = table, math = math, coroutine = coroutine, os = { clock = os.clock },
  redis = redis, server = redis, cjson = cjson, cmsgpack = native.cmsgpack, bit = bit,
}) do
  globals[name] = readonly(library)
end
globals._G = environment
getmetatable('').__metatable = readonly({ __index = globals.string })
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

-- Runs

local line

local function failure(raised)
  line, raised = native.line(), describe(raised)
  if type(raised) ~= 'table' then return { err = 'ERR ' .. tostring(raised) } end
  local text = rawget(raised, 'err')
  return { err = type(text) == 'string' and text or 'ERR unknown error' }
end

-- Returns the result of a script, or its error and the line that caused it.
return environment, function(script, keys, arguments, call, unpacks)
  globals.KEYS, globals.ARGV, redis.call = keys, arguments, call
  -- Functions of the server take fewer strings than `unpack` returns. A function in between hides the line of a tail call.
  if unpacks then
    function redis.call(...) return call(cjson.null, { ... }, select('#', ...)) end
  end
  for name in next, json_options do json_options[name] = nil end
  local is_done, result = xpcall(script, failure)
  globals.KEYS, globals.ARGV = false, false
  if is_done then return result end
  -- The handler is not called for a lack of memory or stack.
  return type(result) == 'table' and result or failure(result), line
end
