-- The library `cjson` and its settings. Returns the library, and a function that resets its settings.

local native, support = ...
local bad_argument, checked_integer = support.bad_argument, support.checked_integer

local MAX_INTEGER = 2 ^ 31 - 1
-- A higher setting has no effect, because each level takes two of the handles that mlua has.
local MAX_DEPTH = 1000

local DEFAULTS = {
  decode_invalid_numbers = true,
  decode_max_depth = MAX_DEPTH,
  encode_invalid_numbers = false,
  encode_keep_buffer = true,
  encode_max_depth = MAX_DEPTH,
  encode_number_precision = 14,
  sparse_convert = false,
  sparse_ratio = 2,
  sparse_safe = 10,
}

-- Each of these converts the argument of a setting, and passes `nil` on.

local function switch(value, name)
  if value == "on" or value == "off" then return value == "on" end
  if value == nil or type(value) == "boolean" then return value end
  bad_argument(1, name, "invalid option '" .. support.checked_string(value, 1, name) .. "'")
end

local function switch_or_null(value, name)
  if value == "null" then return value end
  return switch(value, name)
end

local function integer_between(min, max)
  return function(value, name)
    if value == nil then return nil end
    value = checked_integer(value, 1, name)
    if value < min or value > max then
      bad_argument(1, name, "expected integer between " .. min .. " and " .. max)
    end
    return value
  end
end

local count, positive = integer_between(0, MAX_INTEGER), integer_between(1, MAX_INTEGER)

local function depth(value, name)
  return value ~= nil and math.min(positive(value, name), MAX_DEPTH) or nil
end

local SIMPLE_SETTINGS = {
  decode_invalid_numbers = switch,
  decode_max_depth = depth,
  encode_invalid_numbers = switch_or_null,
  encode_keep_buffer = switch,
  encode_max_depth = depth,
  encode_number_precision = integer_between(1, 14),
}

local function new()
  local cjson = { null = support.null, _NAME = "cjson", _VERSION = "2.1.0" }
  local settings = DEFAULTS

  -- Changes a setting unless `value` is nil, and returns the setting.
  local function configure(name, value)
    if value ~= nil then
      settings = support.copy(settings)
      settings[name] = value
    end
    return settings[name]
  end

  for name, convert in pairs(SIMPLE_SETTINGS) do
    cjson[name] = function(value) return configure(name, convert(value, name)) end
  end

  function cjson.encode_sparse_array(convert, ratio, safe)
    local name = "encode_sparse_array"
    return configure("sparse_convert", switch(convert, name)),
      configure("sparse_ratio", count(ratio, name)),
      configure("sparse_safe", count(safe, name))
  end

  for name, conversion in pairs(native) do
    cjson[name] = function(...)
      if select("#", ...) ~= 1 then bad_argument(1, name, "expected 1 argument") end
      return conversion((...), settings)
    end
  end

  function cjson.new() return (new()) end

  return cjson, function() settings = DEFAULTS end
end

return new()
