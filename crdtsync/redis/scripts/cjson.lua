-- Offers encode, decode, null and new of the library cjson, with the settings that it has in Redis.

local char, format, gsub, match, sub = string.char, string.format, string.gsub, string.match, string.sub
local DEPTH_MAX = 1000
local NULL = newproxy(false)
local WORDS = { ["true"] = true, ["false"] = false, null = NULL }
local UNESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPED[character] = "\\" .. letter end

-- Return the length of a table that is an array, or 0.
local function array_length(value)
  local length, count = 0, 0
  for key in pairs(value) do
    if type(key) ~= "number" or key < 1 or key % 1 ~= 0 then return 0 end
    length, count = math.max(length, key), count + 1
  end
  if length > 10 and length > 2 * count then error("Cannot serialise table: excessively sparse array", 0) end
  return length
end

local function encode(value, depth)
  local kind = type(value)
  if value == nil or value == NULL then return "null" end
  if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', ESCAPED) .. '"' end
  if kind == "number" and value - value ~= 0 then error("Cannot serialise number: must not be NaN or Inf", 0) end
  if kind == "number" or kind == "boolean" then return tostring(value) end
  if kind ~= "table" then error("Cannot serialise " .. kind .. ": type not supported", 0) end
  if depth > DEPTH_MAX then error("Cannot serialise, excessive nesting (" .. depth .. ")", 0) end
  local parts = {}
  for index = 1, array_length(value) do parts[index] = encode(rawget(value, index), depth + 1) end
  if #parts > 0 then return "[" .. table.concat(parts, ",") .. "]" end
  for key, item in pairs(value) do
    if type(key) ~= "string" and type(key) ~= "number" then
      error("Cannot serialise " .. type(key) .. ": table key must be a number or string", 0)
    end
    parts[#parts + 1] = encode(tostring(key)) .. ":" .. encode(item, depth + 1)
  end
  return "{" .. table.concat(parts, ",") .. "}"
end

local function expect(found, what, at)
  return found or error("Expected " .. what .. " but found invalid token at character " .. at, 0)
end

local function utf8(code)
  if code < 0x80 then return char(code) end
  local rest, room = "", 0x40
  while code >= room do
    rest, code, room = char(0x80 + code % 0x40) .. rest, math.floor(code / 0x40), room / 2
  end
  return char(0x100 - 2 * room + code) .. rest
end

-- Each of the following returns what starts at an offset, and the offset after it.

local function decode_escape(text, at)
  local digits = match(text, "^\\u(%x%x%x%x)", at)
  if not digits then return expect(UNESCAPED[match(text, "^\\(.)", at)], "the end of a string", at), at + 2 end
  local code = tonumber(digits, 16)
  if code < 0xD800 or code > 0xDFFF then return utf8(code), at + 6 end
  local low = expect(code < 0xDC00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6), "a surrogate pair", at)
  return utf8(0x10000 + (code - 0xD800) * 0x400 + tonumber(low, 16) - 0xDC00), at + 12
end

local function decode_string(text, at)
  local plain, rest = match(text, '^%s*"([^"\\]*)"()', at)
  if plain then return plain, rest end
  local parts = {}
  at = expect(match(text, '^%s*"()', at), "a string", at)
  while true do
    parts[#parts + 1], at = match(text, '^([^"\\]*)()', at)
    if sub(text, at, at) == '"' then return table.concat(parts), at + 1 end
    parts[#parts + 1], at = decode_escape(text, at)
  end
end

local function decode(text, at, depth)
  at = match(text, "^%s*()", at)
  local first = sub(text, at, at)
  if first == '"' then return decode_string(text, at) end
  if first ~= "[" and first ~= "{" then
    local word, rest = match(text, "^([%w.+-]*)()", at)
    if WORDS[word] ~= nil then return WORDS[word], rest end
    return expect(tonumber(word), "value", at), rest
  end
  if depth > DEPTH_MAX then error("Found too many nested data structures (" .. depth .. ") at character " .. at, 0) end
  local items, closing = {}, first == "[" and "^%s*%]()" or "^%s*}()"
  at = at + 1
  local rest = match(text, closing, at)
  while not rest do
    local key = #items + 1
    if first == "{" then
      key, at = decode_string(text, at)
      at = expect(match(text, "^%s*:()", at), "colon", at)
    end
    items[key], at = decode(text, at, depth + 1)
    rest = match(text, closing, at)
    at = rest or expect(match(text, "^%s*,()", at), "comma", at)
  end
  return items, rest
end

local function new()
  return {
    new = new,
    null = NULL,
    encode = function(value) return encode(value, 1) end,
    decode = function(text)
      local value, rest = decode(text, 1, 1)
      expect(match(text, "^%s*$", rest), "the end", rest)
      return value
    end,
  }
end

return new()
