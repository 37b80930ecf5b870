-- Builds the globals of scripts, and returns them with the function that runs a script.
--
-- A script gets only what this file and its modules list. A function of the interpreter is listed only
-- if its time is bounded by the memory limit, because the time limit cannot interrupt it.

local natives, modules, null = ...
local select, type = select, type

-- Each collection completes in one step. An incremental one falls behind a script that allocates large strings.
collectgarbage("setstepmul", 0)

-- Lua's limit on the arguments and results of a C function.
local MAX_VALUES = 8000
-- A command with more words reaches `dispatch` in a table.
local MAX_DIRECT_WORDS = 64
-- Maximum total size of the strings that one C function may have to convert into numbers.
local MAX_CONVERTED_BYTES = 32 * 2 ^ 20
local OUT_OF_MEMORY = "not enough memory"

-- Support for the libraries

local support = { null = null }

function support.pick(library, names)
  local picked = {}
  for name in string.gmatch(names, "%S+") do picked[name] = library[name] end
  return picked
end

function support.copy(original)
  local copy = {}
  for key, value in pairs(original) do copy[key] = value end
  return copy
end

function support.bad_argument(position, name, problem)
  error("bad argument #" .. position .. " to '" .. name .. "' (" .. problem .. ")")
end

local function wrong_type(value, position, name, expected)
  support.bad_argument(position, name, expected .. " expected, got " .. type(value))
end

function support.checked_string(value, position, name)
  if type(value) == "string" then return value end
  if type(value) ~= "number" then wrong_type(value, position, name, "string") end
  return tostring(value)
end

-- Converts a value into C's `int`, as Lua's own functions do.
function support.checked_integer(value, position, name)
  local number = tonumber(value) or wrong_type(value, position, name, "number")
  if not (math.abs(number) < 2 ^ 63) then return 0 end
  local low_bits = math.modf(number) % 2 ^ 32
  return low_bits < 2 ^ 31 and low_bits or low_bits - 2 ^ 32
end

function support.checked_table(value, name)
  if type(value) ~= "table" then wrong_type(value, 1, name, "table") end
  return value
end

-- Thousands of arguments can refer to one long string of digits.
function support.check_total_size(...)
  local count = select("#", ...)
  if count <= 8 then return end
  local values, bytes = { ... }, 0
  for index = 1, count do
    if type(values[index]) == "string" then bytes = bytes + #values[index] end
  end
  if bytes > MAX_CONVERTED_BYTES then error(OUT_OF_MEMORY, 0) end
end

local function raise_or_return(is_ok, ...)
  if is_ok then return ... end
  error((...))
end

for _, library in pairs(natives) do
  for name, native in pairs(library) do
    library[name] = function(...) return raise_or_return(native(...)) end
  end
end

-- Read-only tables. Scripts of different callers share the libraries, so none may change them.

-- The contents of each read-only proxy.
local contents = {}

local function reject_change() error("Attempt to modify a readonly table") end

local function freeze(content)
  local proxy = setmetatable({}, { __index = content, __newindex = reject_change, __metatable = false })
  contents[proxy] = content
  return proxy
end

function support.check_writable(value)
  if contents[value] then reject_change() end
end

local env = support.pick(_G, "_VERSION assert error gcinfo ipairs next pairs rawequal select tonumber tostring type")

local globals = freeze(setmetatable(env, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. support.checked_string(name, 2, "index") .. "'")
  end,
}))
env._G = globals

function env.rawget(value, ...) return rawget(contents[value] or value, ...) end

function env.rawset(...)
  support.check_writable((...))
  return rawset(...)
end

function env.setmetatable(...)
  support.check_writable((...))
  return setmetatable(...)
end

-- Errors

local has_one_line

-- Returns nil if the script has left all of its functions by tail calls, and has several lines.
local function current_line() return natives.base.script_line() or has_one_line and 1 or nil end

local function is_limit(problem)
  return problem == OUT_OF_MEMORY or type(problem) == "userdata" and problem ~= null
end

-- Replaces a position in our own Lua code with a line of the script, or removes it.
local function relocate(problem, line)
  local message = type(problem) == "string" and string.match(problem, "^prelude:%d+: (.*)")
  if not message then return problem end
  return line and "user_script:" .. line .. ": " .. message or message
end

-- Returns the error of `body` as a script may see it, or raises it again if it is an exceeded limit.
local function catch(body, problem)
  if is_limit(problem) then error(problem, 0) end
  local is_library_function = type(body) == "function" and getfenv(body) ~= globals
  return relocate(problem, not is_library_function and current_line())
end

local function error_text(problem)
  local text = type(problem) == "table" and rawget(problem, "err")
  return type(text) == "string" and text or nil
end

local function finish_pcall(body, is_ok, ...)
  if is_ok then return true, ... end
  local problem = catch(body, (...))
  return false, error_text(problem) or problem
end

function env.pcall(...) return finish_pcall((...), pcall(...)) end

local function finish_xpcall(body, handler, is_ok, ...)
  if is_ok then return true, ... end
  local is_handled, result = env.pcall(handler, catch(body, (...)))
  if not is_handled then return false, "error in error handling" end
  return false, result
end

-- The handler runs after the stack is unwound. The interpreter would run it without the time limit.
function env.xpcall(body, handler) return finish_xpcall(body, handler, pcall(body)) end

local coroutines = support.pick(coroutine, "create running status yield")

local function finish_resume(is_ok, ...)
  natives.base.check_after_resume()
  if is_ok then return true, ... end
  return false, catch(nil, (...))
end

function coroutines.resume(...) return finish_resume(coroutine.resume(...)) end

local function finish_wrapped(is_ok, ...)
  natives.base.check_after_resume()
  if is_ok then return ... end
  local problem = catch(nil, (...))
  error(problem)
end

function coroutines.wrap(body)
  local thread = coroutine.create(body)
  return function(...) return finish_wrapped(coroutine.resume(thread, ...)) end
end

-- The other basic functions

-- The original overflows if the range has more than 2^31 elements (CVE-2025-46817). The number of
-- arguments stays the same, because it counts against the limit.
function env.unpack(...)
  local count, list, first, last = select("#", ...), ...
  if count <= 1 then return unpack(...) end
  support.checked_table(list, "unpack")
  first = first == nil and 1 or support.checked_integer(first, 2, "unpack")
  last = last == nil and #list or support.checked_integer(last, 3, "unpack")
  if last - first >= MAX_VALUES then error("too many results to unpack") end
  if count == 2 then return unpack(list, first) end
  return unpack(list, first, last)
end

function env.loadstring(code, name) return natives.base.loadstring(code, name or code, globals) end

-- The parser never calls the reader, which could free the name of the chunk (CVE-2025-49844).
function env.load(read, name)
  local parts = {}
  for part in read do
    if part == "" then break end
    parts[#parts + 1] = part
  end
  return env.loadstring(table.concat(parts), name or "=(load)")
end

-- The options that stop or tune the collector would affect the scripts of other callers.
function env.collectgarbage(option)
  if option == "stop" or option == "restart" or option == "setpause" or option == "setstepmul" then return 0 end
  return collectgarbage(option)
end

-- Numbers

local maths = support.copy(math)
maths.random, maths.randomseed = natives.math.random, natives.math.randomseed

function maths.max(...)
  support.check_total_size(...)
  return math.max(...)
end

function maths.min(...)
  support.check_total_size(...)
  return math.min(...)
end

-- Redis

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
  REDIS_VERSION = "7.2.0", REDIS_VERSION_NUM = 0x070200,
}

-- The function that runs the commands of the current script, and the version of their replies.
local dispatch, resp

local function error_table(message) return { err = "ERR " .. message } end

local function command_function(options)
  local raises, is_check = options.raises, options.is_check
  return function(...)
    local count = select("#", ...)
    local name, key = ...
    local reply, is_error
    if count > MAX_DIRECT_WORDS then
      reply, is_error = dispatch(resp, is_check, count, nil, nil, { ... })
    elseif type(name) == "string" and type(key) == "string" then
      reply, is_error = dispatch(resp, is_check, count - 2, ...)
    else
      reply, is_error = dispatch(resp, is_check, count, nil, nil, ...)
    end
    if is_error and raises then error(reply) end
    return reply
  end
end

redis.call = command_function({ raises = true, is_check = false })
redis.pcall = command_function({ raises = false, is_check = false })
redis.acl_check_cmd = command_function({ raises = true, is_check = true })

function redis.setresp(...)
  if select("#", ...) ~= 1 then error(error_table("redis.setresp() requires one argument.")) end
  local version = math.floor(tonumber((...)) or 0)
  if version ~= 2 and version ~= 3 then error(error_table("RESP version must be 2 or 3.")) end
  resp = version
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then error(error_table("wrong number of arguments")) end
  local value = ...
  return natives.base.sha1hex((type(value) == "string" or type(value) == "number") and value or "")
end

local function is_one_string(...) return select("#", ...) == 1 and type((...)) == "string" end

function redis.status_reply(...)
  if not is_one_string(...) then return error_table("wrong number or type of arguments") end
  return { ok = ... }
end

-- Removes the line breaks at both ends. A pattern that is anchored only at the end would be quadratic.
local function trim_line_breaks(text)
  local first = string.find(text, "[^\r\n]")
  return first and string.match(text, "^.*[^\r\n]", first) or ""
end

function redis.error_reply(...)
  if not is_one_string(...) then return error_table("wrong number or type of arguments") end
  local text = string.match((...), "^%-?(.*)")
  local space = string.find(text, " ", 1, true)
  if not space then return error_table(trim_line_breaks(text)) end
  return { err = string.sub(text, 1, space) .. trim_line_breaks(string.sub(text, space + 1)) }
end

-- The messages of scripts are below every level of the node's log.
function redis.log(...)
  if select("#", ...) < 2 then error(error_table("redis.log() requires two arguments or more.")) end
  local level = tonumber((...)) or error(error_table("First argument must be a number (log level)."))
  if level <= redis.LOG_DEBUG - 1 or level >= redis.LOG_WARNING + 1 then error(error_table("Invalid log level.")) end
end

-- All effects of a script are always replicated, so these two change nothing.
function redis.replicate_commands() return true end

function redis.set_repl(...)
  if select("#", ...) ~= 1 then error(error_table("redis.set_repl() requires one argument.")) end
  local flags = tonumber((...)) or redis.REPL_NONE
  if flags <= redis.REPL_NONE - 1 or flags >= redis.REPL_ALL + 1 then
    error(error_table("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE."))
  end
end

-- As in Redis, these two do nothing outside a debugger.
function redis.breakpoint() return false end
function redis.debug() end

-- The libraries

local strings = modules.string(natives.string, support)
local cjson, reset_cjson = modules.cjson(natives.cjson, support)

env.bit = freeze(natives.bit)
env.cjson = freeze(cjson)
env.cmsgpack = freeze(natives.cmsgpack)
env.coroutine = freeze(coroutines)
env.math = freeze(maths)
env.redis = freeze(redis)
env.string = freeze(strings)
env.struct = freeze(natives.struct)
env.table = freeze(modules.table(support))

getmetatable("").__index = strings
local string_metatable = freeze({ __index = env.string })
local globals_metatable = freeze({})

function env.getmetatable(value)
  if type(value) == "string" then return string_metatable end
  if value == globals then return globals_metatable end
  if type(value) ~= "table" or contents[value] then return nil end
  return getmetatable(value)
end

-- Running a script

local error_line

local function record_line(problem)
  if not is_limit(problem) then error_line = current_line() end
  return problem
end

-- Returns the script's `resp` and its result, followed by the message and the line of its error if it
-- has one. Returns nil if the memory was exhausted.
local function run(script, keys, arguments, script_dispatch, script_has_one_line)
  env.KEYS, env.ARGV = keys, arguments
  dispatch, resp = script_dispatch, 2
  has_one_line, error_line = script_has_one_line, nil
  reset_cjson()
  local is_ok, result = xpcall(script, record_line)
  env.KEYS, env.ARGV, dispatch = nil, nil, nil
  if is_ok then return resp, result end
  if result == OUT_OF_MEMORY then return nil end
  if is_limit(result) then error(result, 0) end
  if type(result) == "table" then return resp, nil, error_text(result) or "ERR unknown error", error_line end
  return resp, nil, "ERR " .. tostring(relocate(result, error_line)), error_line
end

return globals, run
