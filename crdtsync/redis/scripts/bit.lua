-- Offers the library bit, which treats numbers as signed integers of 32 bits.

local floor = math.floor
local ROUNDER = 2 ^ 52 + 2 ^ 51 -- adding it rounds a number to the nearest integer
local bit = {}

local function unsigned(number) return (number + ROUNDER) % 2 ^ 32 end

local function signed(number) return unsigned(number + 2 ^ 31) - 2 ^ 31 end

local function common_bits(one, other)
  local common, place = 0, 1
  while one > 0 and other > 0 do
    local first, second = one % 2, other % 2
    common, place = common + first * second * place, place * 2
    one, other = (one - first) / 2, (other - second) / 2
  end
  return common
end

-- Extend an operation on two unsigned numbers to any count of numbers.
local function folded(operation)
  return function(result, ...)
    for _, number in ipairs({ ... }) do result = operation(unsigned(result), unsigned(number)) end
    return signed(result)
  end
end

bit.tobit = signed
bit.band = folded(common_bits)
bit.bor = folded(function(one, other) return one + other - common_bits(one, other) end)
bit.bxor = folded(function(one, other) return one + other - 2 * common_bits(one, other) end)

local function factor(places) return 2 ^ (unsigned(places) % 32) end

function bit.bnot(number) return -1 - signed(number) end

function bit.lshift(number, places) return signed(unsigned(number) * factor(places) % 2 ^ 32) end

function bit.rshift(number, places) return signed(floor(unsigned(number) / factor(places))) end

function bit.arshift(number, places) return floor(signed(number) / factor(places)) end

function bit.rol(number, places) return bit.bor(bit.lshift(number, places), bit.rshift(number, -places)) end

function bit.ror(number, places) return bit.rol(number, -places) end

function bit.bswap(number)
  return bit.bor(bit.band(bit.rol(number, 8), 0x00FF00FF), bit.band(bit.ror(number, 8), 0xFF00FF00))
end

function bit.tohex(number, digits)
  digits = signed(digits or 8)
  local text = string.format(digits < 0 and "%08X" or "%08x", unsigned(number))
  return digits == 0 and "" or string.sub(text, -math.abs(digits))
end

return bit
