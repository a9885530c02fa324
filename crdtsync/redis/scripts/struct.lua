-- Offers pack, unpack and size of the library struct, with the sizes and the byte order of x86-64.

local byte, char, reverse, sub = string.byte, string.char, string.reverse, string.sub
local floor, ldexp = math.floor, math.ldexp
local SIZES = { b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1, s = 0 }
local INTEGER_BYTES_MAX = 32
local FLOATS = { f = { fraction_bits = 23, bias = 127 }, d = { fraction_bits = 52, bias = 1023 } }
local struct = {}

-- Numbers, with the least significant byte first

local function encode_integer(number, size)
  local bytes, rest = {}, math.modf(number)
  for index = 1, size do bytes[index], rest = rest % 256, floor(rest / 256) end
  return char(unpack(bytes))
end

local function decode_integer(data, is_signed)
  local number = is_signed and byte(data, -1) > 127 and -1 or 0
  for index = #data, 1, -1 do number = number * 256 + byte(data, index) end
  return number
end

-- Return the biased exponent and the fraction of a number that is not negative.
local function split_float(number, form)
  local unit, highest = 2 ^ form.fraction_bits, 2 * form.bias + 1
  if number ~= number then return highest, unit / 2 end
  local exponent = number == 0 and 1 or math.max(select(2, math.frexp(number)) - 1 + form.bias, 1)
  if number == math.huge or exponent >= highest then return highest, 0 end
  local digits, rest = math.modf(ldexp(number, form.fraction_bits + form.bias - exponent))
  if rest > 0.5 or (rest == 0.5 and digits % 2 == 1) then digits = digits + 1 end
  return exponent - 1 + floor(digits / unit), digits % unit
end

-- The two top bytes, which have the sign and the exponent, are handled apart: a number of Lua has only 53 bits.
local function encode_float(number, size, form)
  local exponent, fraction = split_float(math.abs(number), form)
  local low, sign = 256 ^ (size - 2), (number < 0 or 1 / number < 0) and 0x8000 or 0
  local top = sign + exponent * 2 ^ form.fraction_bits / low + floor(fraction / low)
  return encode_integer(fraction, size - 2) .. encode_integer(top, 2)
end

local function decode_float(data, form)
  local unit, top = 2 ^ form.fraction_bits, decode_integer(sub(data, -2))
  local sign, high = top >= 0x8000 and -1 or 1, top % 0x8000 * 256 ^ (#data - 2)
  local exponent, fraction = floor(high / unit), high % unit + decode_integer(sub(data, 1, -3))
  if exponent > 2 * form.bias then return fraction == 0 and sign * math.huge or 0 / 0 end
  local digits = exponent > 0 and fraction + unit or fraction
  return sign * ldexp(digits, math.max(exponent, 1) - form.bias - form.fraction_bits)
end

-- Formats

-- Return the fields of a format. Each has its letter, size and alignment, and a function that orders its bytes.
local function fields_of(format)
  local fields, ordered, alignment = {}, tostring, 1
  for letter, digits in string.gmatch(format, "([^ ])(%d*)") do
    local count = tonumber(digits)
    if letter == "<" or letter == ">" then
      ordered = letter == ">" and reverse or tostring
    elseif letter == "!" then
      alignment = count or 8
    elseif not SIZES[letter] or (count and not string.find("ciI", letter)) then
      error("invalid format option '" .. letter .. digits .. "'", 3)
    elseif count and letter ~= "c" and count > INTEGER_BYTES_MAX then
      error("integral size " .. count .. " is larger than limit of " .. INTEGER_BYTES_MAX, 3)
    else
      local size = count or SIZES[letter]
      local multiple = letter == "c" and 1 or math.max(math.min(size, alignment), 1)
      fields[#fields + 1] = { letter = letter, size = size, alignment = multiple, ordered = ordered }
    end
  end
  return fields
end

local function encode(field, value)
  local letter, size = field.letter, field.size
  if letter == "x" then return "\0" end
  if letter == "s" then return value .. "\0" end
  if letter == "c" then
    if string.len(value) < size then error("string too short", 3) end
    return sub(value, 1, size > 0 and size or -1)
  end
  local number = tonumber(value) or error("bad argument to 'pack' (number expected, got " .. type(value) .. ")", 3)
  return field.ordered(FLOATS[letter] and encode_float(number, size, FLOATS[letter]) or encode_integer(number, size))
end

local function decode(field, data)
  local letter = field.letter
  if letter == "x" then return nil end
  if letter == "s" then return sub(data, 1, -2) end
  if letter == "c" then return data end
  if FLOATS[letter] then return decode_float(field.ordered(data), FLOATS[letter]) end
  return decode_integer(field.ordered(data), letter == string.lower(letter))
end

function struct.pack(format, ...)
  local values, used, parts, length = { ... }, 0, {}, 0
  for index, field in ipairs(fields_of(format)) do
    if field.letter ~= "x" then used = used + 1 end
    parts[index] = string.rep("\0", -length % field.alignment) .. encode(field, values[used])
    length = length + #parts[index]
  end
  return table.concat(parts)
end

-- Return the values from an offset on, and then the offset after them.
function struct.unpack(format, data, start)
  local values, at = {}, tonumber(start or 1)
  if at < 1 then error("offset must be 1 or greater", 2) end
  for _, field in ipairs(fields_of(format)) do
    local size = field.size
    at = at + (1 - at) % field.alignment
    if field.letter == "s" then
      size = (string.find(data, "\0", at, true) or error("unfinished string in data", 2)) - at + 1
    elseif field.letter == "c" and size == 0 then
      size = tonumber((table.remove(values))) or error("format 'c0' needs a previous size", 2)
    end
    if size < 0 or at + size - 1 > #data then error("data string too short", 2) end
    values[#values + 1], at = decode(field, sub(data, at, at + size - 1)), at + size
  end
  values[#values + 1] = at
  return unpack(values)
end

function struct.size(format)
  local length = 0
  for _, field in ipairs(fields_of(format)) do
    if field.size == 0 then error("options 'c0' and 's' have no fixed size", 2) end
    length = length + -length % field.alignment + field.size
  end
  return length
end

return struct
