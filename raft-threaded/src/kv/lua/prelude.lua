-- Prepares a new interpreter. It receives functions of the server, and returns the function that runs a script.
--
-- Scripts see only what is listed at the end. None of it can be changed, so no script affects a later one.

local native = ...
local call, protocol, environment
local string, table = string, table

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local protected = setmetatable({}, { __mode = 'k' })

-- What scripts see of the metatables of protected tables.
local hidden = setmetatable({}, { __newindex = refuse, __metatable = false })

-- Returns a table with the same contents that cannot be changed.
local function readonly(values)
  local proxy = setmetatable({}, { __index = values, __newindex = refuse, __metatable = hidden })
  protected[proxy] = true
  return proxy
end

-- Calls a function of the server, which returns true and its results, or false and an error. Errors name the line of the
-- caller, or of one that is more levels away.
local function checked(name, levels)
  local run = native[name]
  local function check(is_done, ...)
    if not is_done then
      error((...), 3 + (levels or 0))
    end
    return ...
  end
  return function(...)
    return check(run(...))
  end
end

-- A script that exceeds a limit ends, even if it catches errors.
local function unless_over(...)
  if native.is_over() then
    error('the script is over', 0)
  end
  return ...
end

-- Functions of Lua that could run for long without executing instructions.

local rep, insert, sort = string.rep, table.insert, table.sort
local take = checked('take')

function string.rep(text, count)
  if text == '' then
    return ''
  end
  take(#text * count / 64)
  return rep(text, count)
end

function table.sort(list, ...)
  take(#list * 8)
  return sort(list, ...)
end

function table.insert(list, place, ...)
  if select('#', ...) == 0 then
    return insert(list, place)
  end
  if type(place) == 'number' and place < 1 then
    error("bad argument #2 to 'insert' (position out of bounds)", 2)
  end
  return insert(list, place, (...))
end

local search = checked('search')

-- Returns the captures of a match, or all of it if there are none.
local function captures(text, first, last, ...)
  if first and select('#', ...) == 0 then
    return string.sub(text, first, last)
  end
  return ...
end

function string.find(text, pattern, init, is_plain)
  return search(text, pattern, init or 1, is_plain and true or false)
end

function string.match(text, pattern, init)
  return captures(text, search(text, pattern, init or 1))
end

function string.gmatch(text, pattern)
  local place = 1
  local function step(first, last, ...)
    if not first then
      place = nil
      return nil
    end
    place = last < first and first + 1 or last + 1
    return captures(text, first, last, ...)
  end
  return function()
    if place then
      return step(search(text, pattern, place))
    end
  end
end

function string.gsub(text, pattern, replacement, limit)
  text = tostring(text)
  local kind, is_anchored = type(replacement), string.sub(pattern, 1, 1) == '^'
  if kind == 'number' then
    replacement, kind = tostring(replacement), 'string'
  end
  if kind ~= 'string' and kind ~= 'table' and kind ~= 'function' then
    error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
  end
  local parts, place, copied, count = {}, 1, 1, 0
  local function replace(first, last, ...)
    local whole, value = string.sub(text, first, last)
    if kind == 'function' then
      value = replacement(captures(text, first, last, ...))
    elseif kind == 'table' then
      value = replacement[(captures(text, first, last, ...))]
    else
      value = native.expand(replacement, whole, ...)
      if not value then
        error('invalid capture index', 3)
      end
    end
    if not value then
      value = whole
    elseif type(value) ~= 'string' and type(value) ~= 'number' then
      error('invalid replacement value (a ' .. type(value) .. ')', 3)
    end
    parts[#parts + 1] = string.sub(text, copied, first - 1)
    parts[#parts + 1] = value
    copied = last + 1
    place = last < first and first + 1 or last + 1
    count = count + 1
    return true
  end
  local function step(first, ...)
    return first and replace(first, ...)
  end
  while place <= #text + 1 and count < (limit or math.huge) do
    if not step(search(text, pattern, place)) or is_anchored then
      break
    end
  end
  parts[#parts + 1] = string.sub(text, copied)
  return table.concat(parts), count
end

-- An old name of the same function.
string.gfind = string.gmatch

-- Strings give access to these functions, too.
getmetatable('').__metatable = false

local redis = {
  REDIS_VERSION = native.version,
  REDIS_VERSION_NUM = native.version_number,
  LOG_DEBUG = 0,
  LOG_VERBOSE = 1,
  LOG_NOTICE = 2,
  LOG_WARNING = 3,
  REPL_NONE = 0,
  REPL_SLAVE = 1,
  REPL_REPLICA = 1,
  REPL_AOF = 2,
  REPL_ALL = 3,
  sha1hex = checked('sha1hex'),
  log = checked('log'),
}

-- The words of a command are passed as a table, because functions of the server take fewer arguments than Lua's.
function redis.pcall(...)
  return call({ ... }, select('#', ...), protocol == 3)
end

function redis.call(...)
  local reply = call({ ... }, select('#', ...), protocol == 3)
  if type(reply) == 'table' and reply.err then
    error(reply, 0)
  end
  return reply
end

-- Clients expect an error to begin with its kind.
local function with_kind(text)
  text = string.gsub(text, '^%-', '')
  return string.find(text, ' ', 1, true) and text or 'ERR ' .. text
end

local function field(name)
  return function(...)
    local text = ...
    if select('#', ...) ~= 1 or type(text) ~= 'string' then
      return { err = 'ERR wrong number or type of arguments' }
    end
    return { [name] = name == 'err' and with_kind(text) or text }
  end
end
redis.error_reply, redis.status_reply = field('err'), field('ok')

function redis.setresp(version)
  if version ~= 2 and version ~= 3 then
    error('RESP version must be 2 or 3.', 2)
  end
  protocol = version
end

-- Scripts always replicate their effects.
function redis.replicate_commands()
  return true
end
function redis.set_repl() end
function redis.breakpoint()
  return false
end
function redis.debug() end

-- Options of JSON, which last until the script ends.
local encode_depth, decode_depth, is_any_number
local json_encode, json_decode = checked('json_encode', 1), checked('json_decode', 1)

local cjson = { null = native.null }

function cjson.encode(value)
  local text = json_encode(value, encode_depth, is_any_number)
  return text
end

function cjson.decode(text)
  local value = json_decode(text, decode_depth)
  return value
end

function cjson.encode_max_depth(depth)
  encode_depth = depth or encode_depth
  return encode_depth
end

function cjson.decode_max_depth(depth)
  decode_depth = depth or decode_depth
  return decode_depth
end

function cjson.encode_invalid_numbers(is_allowed)
  is_any_number = is_allowed and true or false
  return is_any_number
end

-- These affect the effort, or texts that few scripts need.
for _, option in ipairs({ 'encode_sparse_array', 'encode_number_precision', 'encode_keep_buffer',
  'decode_invalid_numbers' }) do
  cjson[option] = function() end
end

local msgpack_unpack = checked('unpack', 1)
local cmsgpack = { pack = checked('pack') }

function cmsgpack.unpack(text)
  return select(2, msgpack_unpack(text, 1e9, 0))
end

function cmsgpack.unpack_one(text, offset)
  local place, value = msgpack_unpack(text, 1, offset or 0)
  return place, value
end

function cmsgpack.unpack_limit(text, limit, offset)
  return msgpack_unpack(text, limit, offset or 0)
end

local bit = {}
for _, name in ipairs({ 'tobit', 'bnot', 'band', 'bor', 'bxor', 'lshift', 'rshift', 'arshift', 'rol', 'ror', 'bswap',
  'tohex' }) do
  bit[name] = checked(name)
end

local globals = {
  assert = assert,
  error = error,
  getmetatable = getmetatable,
  ipairs = ipairs,
  next = next,
  pairs = pairs,
  rawequal = rawequal,
  rawget = rawget,
  select = select,
  setmetatable = function(values, metatable)
    if protected[values] then
      error('Attempt to modify a readonly table', 2)
    end
    return setmetatable(values, metatable)
  end,
  tonumber = tonumber,
  tostring = tostring,
  type = type,
  unpack = unpack,
  _VERSION = _VERSION,
  string = readonly(string),
  table = readonly(table),
  math = readonly(math),
  redis = readonly(redis),
  server = readonly(redis),
  cjson = readonly(cjson),
  cmsgpack = readonly(cmsgpack),
  bit = readonly(bit),
  pcall = function(...)
    return unless_over(pcall(...))
  end,
  xpcall = function(...)
    return unless_over(xpcall(...))
  end,
  rawset = function(values, name, value)
    if protected[values] then
      error('Attempt to modify a readonly table', 2)
    end
    return rawset(values, name, value)
  end,
  collectgarbage = function(option)
    return option == 'count' and collectgarbage('count') or 0
  end,
  loadstring = function(text, name)
    if type(text) ~= 'string' or string.byte(text) == 27 then
      return nil, 'only text can be loaded'
    end
    local loaded, message = loadstring(text, name)
    return loaded and setfenv(loaded, environment), message
  end,
}
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
globals._G = readonly(globals)

local function describe(message)
  if type(message) ~= 'table' then
    message = { err = 'ERR ' .. tostring(message) }
  end
  return { err = message.err, line = native.line() }
end

local of_scripts = { __index = globals, __newindex = refuse, __metatable = hidden }

return function(script, keys, arguments, run_command)
  call, protocol = run_command, 2
  encode_depth, decode_depth, is_any_number = 1000, 1000, false
  environment = setmetatable({ KEYS = keys, ARGV = arguments }, of_scripts)
  protected[environment] = true
  return xpcall(setfenv(script, environment), describe)
end
