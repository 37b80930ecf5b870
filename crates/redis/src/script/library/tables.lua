-- The library `table`. A table can have a huge length without any memory, and one comparison can take
-- long. The loops are therefore written in Lua, where the time limit applies.

local support = ...
local checked_integer, checked_table = support.checked_integer, support.checked_table
local check_writable, sort = support.check_writable, table.sort

local tables = support.pick(table, "concat getn maxn setn")

-- Copies the elements from `first` to `last` to the neighbor that precedes them in that order.
local function shift(list, first, last, step)
  if getmetatable(list) == nil then
    for index = first, last, step do list[index - step] = list[index] end
  else
    for index = first, last, step do rawset(list, index - step, rawget(list, index)) end
  end
end

function tables.insert(list, ...)
  check_writable(checked_table(list, "insert"))
  local count = select("#", ...)
  if count == 1 then
    rawset(list, #list + 1, ...)
  elseif count == 2 then
    local position, value = ...
    position = checked_integer(position, 2, "insert")
    shift(list, #list, position, -1)
    rawset(list, position, value)
  else
    error("wrong number of arguments to 'insert'")
  end
end

function tables.remove(list, position)
  local last = #checked_table(list, "remove")
  position = position == nil and last or checked_integer(position, 2, "remove")
  if position < 1 or position > last then return end
  local value = rawget(list, position)
  shift(list, position + 1, last, 1)
  rawset(list, last, nil)
  return value
end

local function is_less(left, right) return left < right end

function tables.sort(list, compare)
  if type(compare) == "function" then
    return sort(list, function(left, right) return compare(left, right) end)
  end
  return sort(list, compare == nil and is_less or compare)
end

function tables.foreach(list, visit)
  for key, value in next, checked_table(list, "foreach") do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function tables.foreachi(list, visit)
  for index = 1, #checked_table(list, "foreachi") do
    local result = visit(index, rawget(list, index))
    if result ~= nil then return result end
  end
end

return tables
