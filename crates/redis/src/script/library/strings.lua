-- The library `string`. Patterns use our own matcher, which checks the time limit.

local native, support = ...
local checked_integer, checked_string = support.checked_integer, support.checked_string
local check_total_size, search = support.check_total_size, native.search
local char, format, gsub, sub = string.char, string.format, string.gsub, string.sub

local strings = support.pick(string, "byte dump len lower reverse sub upper")
strings.find, strings.match, strings.rep = native.find, native.match, native.rep

function strings.char(...)
  check_total_size(...)
  return char(...)
end

function strings.format(...)
  check_total_size(...)
  return format(...)
end

-- Returns the captures among the results of `search`, or the whole match if the pattern has none.
local function captures(text, first, last, ...)
  if ... then return ... end
  return sub(text, first, last)
end

function strings.gmatch(text, pattern)
  text = checked_string(text, 1, "gmatch")
  pattern = checked_string(pattern, 2, "gmatch")
  -- Here, a caret is no anchor.
  if sub(pattern, 1, 1) == "^" then pattern = "%" .. pattern end
  local position = 1
  local function advance(first, last, ...)
    if not first then
      position = math.huge
      return
    end
    position = math.max(last, first) + 1
    return captures(text, first, last, ...)
  end
  return function()
    if position <= #text + 1 then return advance(search(text, pattern, position)) end
  end
end

strings.gfind = strings.gmatch

-- Expands `%0` to `%9` in the replacement of `gsub`.
local function expand(template, match, ...)
  local values = { [0] = match, ... }
  return (gsub(template, "%%(.?)", function(name)
    local index = tonumber(name)
    if index then return values[index] or error("invalid capture index") end
    return name == "" and "\0" or name
  end))
end

local function replace(replacement, match, ...)
  local value
  if type(replacement) == "table" then
    value = replacement[(...)]
  elseif type(replacement) == "function" then
    value = replacement(...)
  else
    return expand(replacement, match, ...)
  end
  if value and type(value) ~= "string" and type(value) ~= "number" then
    error("invalid replacement value (a " .. type(value) .. ")")
  end
  return value or match
end

local REPLACEMENT_TYPES = { number = true, string = true, table = true, ["function"] = true }

function strings.gsub(text, pattern, replacement, max)
  text = checked_string(text, 1, "gsub")
  pattern = checked_string(pattern, 2, "gsub")
  max = max == nil and #text + 1 or checked_integer(max, 4, "gsub")
  if not REPLACEMENT_TYPES[type(replacement)] then
    support.bad_argument(3, "gsub", "string/function/table expected")
  end
  if sub(pattern, 1, 1) == "^" then max = math.min(max, 1) end
  local is_literal = type(replacement) == "string" and not string.find(replacement, "%", 1, true)

  local parts, copied, position, count = {}, 0, 1, 0
  local function step(first, last, ...)
    if not first then return false end
    parts[2 * count + 1] = sub(text, copied + 1, first - 1)
    parts[2 * count + 2] = is_literal and replacement
      or replace(replacement, sub(text, first, last), captures(text, first, last, ...))
    copied = last
    position = math.max(last, first) + 1
    count = count + 1
    return true
  end
  while count < max and position <= #text + 1 and step(search(text, pattern, position)) do end
  parts[2 * count + 1] = sub(text, copied + 1)
  return table.concat(parts), count
end

return strings
