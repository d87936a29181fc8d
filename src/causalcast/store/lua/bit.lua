-- The library `bit`: operations on 32 bits, with signed results. Arguments are rounded to the nearest integer.
local arguments = ...
local type, select = type, select

local WORD, SIGN = 2 ^ 32, 2 ^ 31
local ROUNDING = 2 ^ 52 + 2 ^ 51 -- a sum with this has no room for a fraction
local POWERS = {}
for exponent = 0, 31 do POWERS[exponent] = 2 ^ exponent end

local function unsigned(value, position, name)
  if type(value) ~= "number" then value = arguments.number(value, position, name) end
  value = (value + ROUNDING - ROUNDING) % WORD
  return value == value and value or 0
end

-- The AND of two bytes, at 256 times the one plus the other plus 1. It takes a megabyte, so it is made on demand.
local byte_ands

local function all_byte_ands()
  local ands = {}
  for index = 1, 65536 do ands[index] = 0 end
  for a = 1, 255 do
    for b = 1, 255 do
      local low_a, low_b = a % 2, b % 2
      ands[256 * a + b + 1] = 2 * ands[128 * (a - low_a) + (b - low_b) / 2 + 1] + low_a * low_b
    end
  end
  return ands
end

local function both(a, b)
  local ands = byte_ands
  if not ands then
    ands = all_byte_ands()
    byte_ands = ands
  end
  local a8, b8 = a % 256, b % 256
  local result = ands[256 * a8 + b8 + 1]
  if a == a8 or b == b8 then return result end
  local a16, b16 = a % 65536, b % 65536
  result = result + 256 * ands[a16 - a8 + (b16 - b8) / 256 + 1]
  if a == a16 or b == b16 then return result end
  local a24, b24 = a % 16777216, b % 16777216
  result = result + 65536 * ands[(a24 - a16) / 256 + (b24 - b16) / 65536 + 1]
  return result + 16777216 * ands[(a - a24) / 65536 + (b - b24) / 16777216 + 1]
end

local bit = {}

-- AND, OR and XOR are each a multiple of the sum of two numbers plus a multiple of their AND.
local function define_logical(name, of_sum, of_and)
  bit[name] = function(first, second, third, ...)
    local a = unsigned(first, 1, name)
    if second ~= nil then
      local b = unsigned(second, 2, name)
      a = of_sum * (a + b) + of_and * both(a, b)
    end
    if third ~= nil then
      local others = {third, ...}
      for index = 1, select("#", ...) + 1 do
        local b = unsigned(others[index], index + 2, name)
        a = of_sum * (a + b) + of_and * both(a, b)
      end
    end
    return a >= SIGN and a - WORD or a
  end
end

define_logical("band", 0, 1)
define_logical("bor", 1, -1)
define_logical("bxor", 1, -2)

-- `shift` gets an unsigned number and 2 to the power of the count.
local function define_shift(name, shift)
  bit[name] = function(value, count)
    local result = shift(unsigned(value, 1, name), POWERS[count] or POWERS[unsigned(count, 2, name) % 32])
    return result >= SIGN and result - WORD or result
  end
end

local function rotated_right(a, power)
  local low = a % power
  return (a - low) / power + low * (WORD / power)
end

define_shift("lshift", function(a, power) return a * power % WORD end)
define_shift("rshift", function(a, power) return (a - a % power) / power end)
define_shift("arshift", function(a, power) return ((a >= SIGN and a - WORD or a) - a % power) / power end)
define_shift("ror", rotated_right)
define_shift("rol", function(a, power) return rotated_right(a, WORD / power) end)

function bit.tobit(value)
  local a = unsigned(value, 1, "tobit")
  return a >= SIGN and a - WORD or a
end

function bit.bnot(value)
  return bit.tobit(-1 - unsigned(value, 1, "bnot"))
end

function bit.bswap(value)
  local a, result = unsigned(value, 1, "bswap"), 0
  for _ = 1, 4 do
    local low = a % 256
    a, result = (a - low) / 256, result * 256 + low
  end
  return bit.tobit(result)
end

function bit.tohex(value, digits)
  digits = digits == nil and 8 or bit.tobit(unsigned(digits, 2, "tohex"))
  local all = string.format(digits < 0 and "%08X" or "%08x", unsigned(value, 1, "tohex"))
  return string.sub(all, 9 - math.min(math.abs(digits), 8))
end

return bit
