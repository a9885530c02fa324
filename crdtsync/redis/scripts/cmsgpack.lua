-- Offers pack and unpack of the library cmsgpack. As in Redis, it lacks MessagePack's binary and extension types.

local struct = (...).struct
local char = string.char
local DEPTH_MAX = 16 -- deeper tables are packed as nil

-- By its first byte, the format of the number that follows: the value itself, or from 0xD9 on its length.
local FORMATS = {
  [0xCA] = ">f", [0xCB] = ">d",
  [0xCC] = ">I1", [0xCD] = ">I2", [0xCE] = ">I4", [0xCF] = ">I8",
  [0xD0] = ">i1", [0xD1] = ">i2", [0xD2] = ">i4", [0xD3] = ">i8",
  [0xD9] = ">I1", [0xDA] = ">I2", [0xDB] = ">I4", -- strings
  [0xDC] = ">I2", [0xDD] = ">I4", -- arrays
  [0xDE] = ">I2", [0xDF] = ">I4", -- maps
}

-- Encode a number in the first of the formats from `first` to `last` that holds it exactly.
local function shortest(number, first, last)
  for lead = first, last do
    local data = struct.pack(FORMATS[lead], number)
    if lead == last or struct.unpack(FORMATS[lead], data) == number then return char(lead) .. data end
  end
end

local function encode_number(number)
  if number % 1 ~= 0 or number >= 2 ^ 63 or number < -2 ^ 63 then return shortest(number, 0xCA, 0xCB) end
  if number >= -32 and number < 128 then return char(number % 256) end
  return number > 0 and shortest(number, 0xCC, 0xCF) or shortest(number, 0xD0, 0xD3)
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "number" then return encode_number(value) end
  if kind == "boolean" then return char(value and 0xC3 or 0xC2) end
  if kind == "string" then return (#value < 32 and char(0xA0 + #value) or shortest(#value, 0xD9, 0xDB)) .. value end
  if kind ~= "table" or depth > DEPTH_MAX then return char(0xC0) end
  local count, is_array, parts = 0, true, {}
  for _ in pairs(value) do
    count = count + 1
    is_array = is_array and rawget(value, count) ~= nil
  end
  if is_array then
    for index = 1, count do parts[index] = encode(value[index], depth + 1) end
    return (count < 16 and char(0x90 + count) or shortest(count, 0xDC, 0xDD)) .. table.concat(parts)
  end
  for key, item in pairs(value) do parts[#parts + 1] = encode(key, depth + 1) .. encode(item, depth + 1) end
  return (count < 16 and char(0x80 + count) or shortest(count, 0xDE, 0xDF)) .. table.concat(parts)
end

-- Each of the following returns what starts at an offset, and the offset after it.

local decode

local function decode_string(data, length, at)
  if at + length - 1 > #data then error("Missing bytes in input.", 0) end
  return string.sub(data, at, at + length - 1), at + length
end

local function decode_table(data, is_map, count, at)
  local items = {}
  for index = 1, count do
    local key = index
    if is_map then key, at = decode(data, at) end
    items[key], at = decode(data, at)
  end
  return items, at
end

function decode(data, at)
  local lead, rest = string.byte(data, at) or error("Missing bytes in input.", 0), at + 1
  if lead < 0x80 then return lead, rest end
  if lead >= 0xE0 then return lead - 256, rest end
  if lead < 0xA0 then return decode_table(data, lead < 0x90, lead % 16, rest) end
  if lead < 0xC0 then return decode_string(data, lead % 32, rest) end
  if lead == 0xC0 then return nil, rest end
  if lead == 0xC2 or lead == 0xC3 then return lead == 0xC3, rest end
  local number, after = struct.unpack(FORMATS[lead] or error("Bad data format in input.", 0), data, rest)
  if lead < 0xD9 then return number, after end
  if lead < 0xDC then return decode_string(data, number, after) end
  return decode_table(data, lead >= 0xDE, number, after)
end

return {
  pack = function(...)
    local parts = { ... }
    if select("#", ...) == 0 then error("MessagePack pack needs input.", 2) end
    for index = 1, select("#", ...) do parts[index] = encode(parts[index], 1) end
    return table.concat(parts)
  end,
  unpack = function(data)
    local values, count, at = {}, 0, 1
    while at <= #data do
      count = count + 1
      values[count], at = decode(data, at)
    end
    return unpack(values, 1, count)
  end,
}
