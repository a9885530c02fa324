-- Converts between Lua's values and the wire format, by the rules of Redis.

local find, format, gsub, sub = string.find, string.format, string.gsub, string.sub
local DEPTH_MAX = 1000
local resp = {}

-- Return the value of the well-formed reply that starts at an offset, and the offset after it.
local function decode(data, at)
  local line_end = find(data, "\r", at, true)
  local mark, line, rest = sub(data, at, at), sub(data, at + 1, line_end - 1), line_end + 2
  if mark == "+" then return { ok = line }, rest end
  if mark == "-" then return { err = line }, rest end
  if mark == "_" then return nil, rest end
  local number = tonumber(line)
  if mark == ":" then return number, rest end
  if mark == "," then return { double = number }, rest end
  if number < 0 then return false, rest end
  if mark == "$" or mark == "=" then return sub(data, rest, rest + number - 1), rest + number + 2 end
  local items, item = {}, nil
  for index = 1, number do
    item, rest = decode(data, rest)
    if mark == "*" then
      items[index] = item
    elseif mark == "~" then
      items[item] = true
    else
      items[item], rest = decode(data, rest)
    end
  end
  return mark == "*" and items or { [mark == "~" and "set" or "map"] = items }, rest
end
resp.decode = decode

function resp.line(mark, text)
  return mark .. gsub(text, "[\r\n]", " ") .. "\r\n"
end

local function field(value, name, kind)
  local found = rawget(value, name)
  return type(found) == kind and found
end

local small_integers = {} -- their replies, since formatting is slow
for number = -2, 255 do small_integers[number] = format(":%d\r\n", number) end

-- Return the reply for a value. `client` and `script` are the versions of the protocol that these two have chosen.
local function encode(value, client, script, depth)
  local kind = type(value)
  if kind == "number" then return small_integers[value] or format(":%d\r\n", value) end
  if kind == "string" then return "$" .. #value .. "\r\n" .. value .. "\r\n" end
  if kind == "boolean" and script == 3 and client == 3 then return value and "#t\r\n" or "#f\r\n" end
  if kind == "boolean" and (value or script == 3) then return value and ":1\r\n" or ":0\r\n" end
  if kind ~= "table" then return client == 3 and "_\r\n" or "$-1\r\n" end
  if depth > DEPTH_MAX then error("reached lua stack limit", 0) end
  if field(value, "err", "string") then return resp.line("-", value.err) end
  if field(value, "ok", "string") then return resp.line("+", value.ok) end
  if field(value, "double", "number") then
    local text = format("%.17g", value.double)
    return client == 3 and resp.line(",", text) or encode(text)
  end
  local map, set, parts = field(value, "map", "table"), field(value, "set", "table"), {}
  if map or set then
    for name, item in pairs(map or set) do
      parts[#parts + 1] = encode(name, client, script, depth + 1)
      if map then parts[#parts + 1] = encode(item, client, script, depth + 1) end
    end
    if client == 3 then return (map and "%" .. #parts / 2 or "~" .. #parts) .. "\r\n" .. table.concat(parts) end
  else
    for index, item in ipairs(value) do parts[index] = encode(item, client, script, depth + 1) end
  end
  return "*" .. #parts .. "\r\n" .. table.concat(parts)
end
resp.encode = encode

return resp
