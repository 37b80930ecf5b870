-- Builds the globals of scripts: the libraries of Lua 5.1 that Redis has, on top of Lua 5.4.
--
-- A script gets only what this file lists. A function of the interpreter is listed only if its time
-- is bounded by the memory limit, because the time limit cannot interrupt it.

local native_find, sha1hex, decode_json, null = ...
local format, gsub, rep, sub = string.format, string.gsub, string.rep, string.sub
local concat, sort, unpack = table.concat, table.sort, table.unpack

local frozen = {}

-- Scripts of different callers share the libraries, so none may change them.
local function freeze(index, metatable)
  local proxy = {}
  metatable = metatable or {}
  metatable.__index, metatable.__metatable = index, false
  metatable.__newindex = function() error("Attempt to modify a readonly table", 2) end
  frozen[proxy] = true
  return setmetatable(proxy, metatable)
end

local function pick(from, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do picked[name] = from[name] end
  return picked
end

local env = pick(_G, "assert error ipairs next pairs rawequal rawget select tonumber type")

-- Lua 5.1 has only floats. It prints 14 digits, and truncates where it needs an integer.

local function text(value)
  return type(value) == "number" and format("%.14g", value) or value
end

local function whole(value)
  local number = tonumber(value)
  return number and (number < 0 and math.ceil(number) or math.floor(number)) or value
end

local function checked_text(value)
  if type(text(value)) ~= "string" then error("bad argument (string expected, got " .. type(value) .. ")", 3) end
  return text(value)
end

function env.tostring(value) return tostring(text(value)) end

-- `a .. __join .. b` calls the first metamethod with b, and then the second with a.
local right
local joined = freeze(nil, { __concat = function(left)
  local value = right
  right = nil
  return text(left) .. text(value)
end })
env.__join = freeze(nil, { __concat = function(_, value)
  right = value
  return joined
end })

-- Errors

local function is_limit(problem)
  return type(problem) == "userdata" and problem ~= null or problem == "not enough memory"
end

local function caught(handler, ok, ...)
  if ok then return true, ... end
  if is_limit((...)) then error((...), 0) end
  return false, (handler((...)))
end

local function message_of(problem)
  return type(problem) == "table" and type(rawget(problem, "err")) == "string" and problem.err or problem
end

function env.pcall(...) return caught(message_of, pcall(...)) end

-- The interpreter would run the handler without the time limit.
function env.xpcall(body, handler) return caught(handler, pcall(body)) end

function env.getmetatable(value) return type(value) == "table" and getmetatable(value) or nil end

function env.setmetatable(value, metatable)
  -- The time limit does not apply to finalizers either, and Lua 5.1 has none for tables.
  if type(metatable) == "table" and rawget(metatable, "__gc") ~= nil then error("__gc is not supported", 2) end
  return setmetatable(value, metatable)
end

function env.rawset(value, key, new)
  if frozen[value] then error("Attempt to modify a readonly table", 2) end
  return rawset(value, key, new)
end

-- Strings

local strings = pick(string, "byte char len lower reverse upper")

function strings.sub(value, from, to) return sub(text(value), whole(from), whole(to)) end

function strings.rep(value, count) return value == "" and "" or rep(text(value), whole(count)) end

function strings.format(template, ...)
  local values, at = table.pack(...), 0
  for kind in string.gmatch(checked_text(template), "%%[-+ #%d.]*(.)") do
    if kind ~= "%" then
      at = at + 1
      if kind == "s" or kind == "q" then values[at] = text(values[at]) end
      if string.find("cdiouxX", kind, 1, true) then values[at] = whole(values[at]) end
    end
  end
  return format(template, unpack(values, 1, values.n))
end

local function found(first, ...)
  if first == false then error((...), 0) end
  return first, ...
end

local function find(value, pattern, start, is_plain)
  value, pattern, start = checked_text(value), checked_text(pattern), whole(start or 1)
  start = math.min(math.max(start < 0 and #value + start or start - 1, 0), #value)
  is_plain = is_plain or not string.find(pattern, "[%^$*+?.(%[%%-]")
  return found(native_find(value, pattern, start, not not is_plain))
end

local function captures(value, first, last, ...)
  if not first then return nil end
  if ... then return ... end
  return sub(value, first, last)
end

strings.find = find

function strings.match(value, pattern, start) return captures(text(value), find(value, pattern, start)) end

function strings.gmatch(value, pattern)
  local at = 1
  value, pattern = checked_text(value), gsub(checked_text(pattern), "^%^", "%%^")
  local function advance(first, last, ...)
    at = first and math.max(last, first) + 1 or #value + 2
    return captures(value, first, last, ...)
  end
  return function()
    if at <= #value + 1 then return advance(find(value, pattern, at)) end
  end
end

local function replace(replacement, match, ...)
  if type(replacement) == "table" then return replacement[(...)] end
  if type(replacement) == "function" then return (replacement(...)) end
  local values = { [0] = match, ... }
  return (gsub(checked_text(replacement), "%%(.)", function(name)
    if not tonumber(name) then return name end
    return text(values[tonumber(name)] or error("invalid capture index", 0))
  end))
end

function strings.gsub(value, pattern, replacement, max)
  value, pattern = checked_text(value), checked_text(pattern)
  max = math.min(whole(max or #value + 1), sub(pattern, 1, 1) == "^" and 1 or #value + 1)
  local parts, copied, at, count = {}, 0, 1, 0
  local function step(first, last, ...)
    if not first then return false end
    local match = sub(value, first, last)
    parts[#parts + 1] = sub(value, copied + 1, first - 1)
    parts[#parts + 1] = checked_text(replace(replacement, match, captures(value, first, last, ...)) or match)
    copied, at, count = last, math.max(last, first) + 1, count + 1
    return true
  end
  while count < max and at <= #value + 1 and step(find(value, pattern, at)) do end
  return concat(parts) .. sub(value, copied + 1), count
end

getmetatable("").__index = strings

-- Tables. The length of a table can be huge without any memory, so its loops are written in Lua.

local tables = { getn = rawlen, unpack = unpack }

function env.unpack(list, from, to) return unpack(list, whole(from), whole(to)) end

function tables.insert(list, ...)
  local count, at, value = select("#", ...), ...
  if count == 1 then at, value = #list + 1, at elseif count ~= 2 then error("wrong number of arguments to 'insert'", 2) end
  at = whole(at)
  for index = #list, at, -1 do list[index + 1] = list[index] end
  list[at] = value
end

function tables.remove(list, at)
  local last = #list
  at = whole(at or last)
  if at < 1 or at > last then return end
  local value = list[at]
  for index = at, last - 1 do list[index] = list[index + 1] end
  list[last] = nil
  return value
end

function tables.concat(list, separator, from, to)
  local parts = {}
  for index = whole(from or 1), whole(to or #list) do parts[#parts + 1] = checked_text(list[index]) end
  return concat(parts, text(separator))
end

function tables.sort(list, is_less)
  sort(list, function(left, other)
    if is_less then return is_less(left, other) end
    return left < other
  end)
end

function tables.maxn(list)
  local max = 0
  for key in next, list do max = type(key) == "number" and math.max(key, max) or max end
  return max
end

-- Numbers

local maths = pick(math, "abs acos asin atan ceil cos deg exp floor huge log max min modf pi rad sin sqrt tan")

maths.atan2 = math.atan
function maths.pow(base, exponent) return base ^ exponent end
function maths.log10(number) return math.log(number, 10) end
function maths.fmod(number, divisor) return math.fmod(number + 0.0, divisor) end
maths.mod = maths.fmod

-- Without an argument, Lua 5.4 would seed from the current second.
function maths.randomseed(seed) math.randomseed(whole(seed)) end

function maths.random(low, high)
  if not low then return math.random() end
  return math.random(whole(high and low or 1), whole(high or low))
end

local function signed(number) return ((whole(number) & 0xffffffff) ~ 0x80000000) - 0x80000000 end

local function folding(operation)
  return function(result, ...)
    for _, number in ipairs({ ... }) do result = operation(signed(result), signed(number)) end
    return signed(result)
  end
end

local bit = {
  tobit = signed,
  band = folding(function(left, other) return left & other end),
  bor = folding(function(left, other) return left | other end),
  bxor = folding(function(left, other) return left ~ other end),
  bnot = function(number) return ~signed(number) end,
  lshift = function(number, by) return signed(signed(number) << (by & 31)) end,
  rshift = function(number, by) return signed((signed(number) & 0xffffffff) >> (by & 31)) end,
  arshift = function(number, by) return signed(number) // (1 << (by & 31)) end,
}

-- JSON

local escapes = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\b"] = "\\b", ["\f"] = "\\f", ["\n"] = "\\n", ["\r"] = "\\r", ["\t"] = "\\t" }

local function escape(character) return escapes[character] or format("\\u%04x", string.byte(character)) end

local function encode(value, depth)
  local kind = type(value)
  if value == nil or value == null then return "null" end
  if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', escape) .. '"' end
  if kind == "boolean" or kind == "number" and value - value == 0 then return tostring(text(value)) end
  if kind ~= "table" or depth > 100 then error("Cannot serialise " .. kind, 0) end
  local parts, is_array = {}, next(value) ~= nil
  for key in next, value do is_array = is_array and math.type(key) == "integer" and key > 0 end
  if is_array then
    for index = 1, tables.maxn(value) do parts[index] = encode(value[index], depth + 1) end
    return "[" .. concat(parts, ",") .. "]"
  end
  for key, item in next, value do parts[#parts + 1] = encode(checked_text(key)) .. ":" .. encode(item, depth + 1) end
  return "{" .. concat(parts, ",") .. "}"
end

local cjson = { null = null }

function cjson.encode(value) return encode(value, 0) end

function cjson.decode(json)
  local value, problem = decode_json(checked_text(json))
  if problem then error(problem, 2) end
  return value
end

-- Redis

local redis, dispatch = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }, nil

function redis.pcall(...) return dispatch(...) end

function redis.call(...)
  local reply = dispatch(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

function redis.sha1hex(value) return sha1hex(checked_text(value)) end
function redis.status_reply(status) return { ok = status } end

function redis.error_reply(message)
  message = gsub(checked_text(message), "^%-", "")
  return { err = string.find(message, " ", 1, true) and message or "ERR " .. message }
end

-- Scripts always log their effects.
function redis.replicate_commands() return true end
-- The messages of scripts are below every level of the node's log.
function redis.log() end
function redis.setresp(version) assert(version == 2, "scripts support only RESP2") end

for name, library in pairs({ string = strings, table = tables, math = maths, bit = bit, cjson = cjson, redis = redis }) do
  env[name] = freeze(library)
end

local globals = freeze(setmetatable(env, { __index = function(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end }))
env._G, env._VERSION = globals, "Lua 5.1"

-- Returns the script's result, an error as a table, or nil if the memory was exhausted.
local function run(script, keys, arguments, call, seed)
  -- Neither a new interpreter nor the seed of an earlier script may make random numbers repeat.
  math.randomseed(seed)
  env.KEYS, env.ARGV, dispatch = keys, arguments, call
  local ok, result = pcall(script)
  env.KEYS, env.ARGV, dispatch, right = nil, nil, nil, nil
  if ok then return result or false end
  if result == "not enough memory" then return nil end
  if is_limit(result) then error(result, 0) end
  if type(result) == "table" and type(rawget(result, "err")) == "string" then return result end
  return { err = "ERR " .. (type(text(result)) == "string" and text(result) or "unknown error") }
end

return globals, run
