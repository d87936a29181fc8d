-- The library `cmsgpack`. A value that MessagePack lacks, or a table that is nested too deeply, is packed as nil.
local arguments, binary, with_shortcuts = ...
local fail = arguments.fail
local byte, char, concat, sub = string.byte, string.char, table.concat, string.sub
local next, type, frexp, huge = next, type, math.frexp, math.huge
local from_float, from_integer = binary.from_float, binary.from_integer
local to_float, to_integer = binary.to_float, binary.to_integer

local MAX_PACKED_DEPTH, MAX_UNPACKED_DEPTH = 16, 4000
local BYTES = {}
for code = 0, 255 do BYTES[code] = char(code) end

-- Packing

-- A length of 16 or 32 bits, behind the code for 16 bits or the one after it.
local function long_head(code, length)
  if length > 65535 then return BYTES[code + 1] .. from_integer(length, 4) end
  local low = length % 256
  return char(code, (length - low) / 256, low)
end

local function packed_number(number)
  if number % 1 ~= 0 or number >= 2 ^ 63 or number < -2 ^ 63 then
    local mantissa, exponent = frexp(number)
    local single_bits = exponent >= -125 and 24 or exponent + 149
    local is_single = exponent <= 128 and single_bits > 0 and mantissa * 2 ^ single_bits % 1 == 0
    return (is_single or number == huge or number == -huge) and "\202" .. from_float(number, 4)
      or "\203" .. from_float(number, 8)
  end
  if number >= -32 and number < 128 then return BYTES[number % 256] end
  if number > 0 then
    if number < 256 then return char(0xcc, number) end
    return number < 2 ^ 32 and long_head(0xcd, number) or "\207" .. from_integer(number, 8)
  end
  if number >= -128 then return char(0xd0, number + 256) end
  if number >= -32768 then return "\209" .. from_integer(number, 2) end
  return number >= -2 ^ 31 and "\210" .. from_integer(number, 4) or "\211" .. from_integer(number, 8)
end

-- Add a value to `parts`, which has `count` strings, and return the new count.
local function add(parts, count, value, depth)
  local kind = type(value)
  count = count + 1
  if kind == "string" then
    local length = #value
    parts[count] = length < 32 and BYTES[0xa0 + length] or length < 256 and char(0xd9, length) or long_head(0xda, length)
    parts[count + 1] = value
    return count + 1
  elseif kind == "number" then
    parts[count] = packed_number(value)
  elseif kind == "table" and depth < MAX_PACKED_DEPTH then
    local size, last = 0, 0
    for key in next, value do
      size = size + 1
      if last and type(key) == "number" and key > 0 and key % 1 == 0 then
        if key > last then last = key end
      else
        last = nil
      end
    end
    if last == size then
      parts[count] = size < 16 and BYTES[0x90 + size] or long_head(0xdc, size)
      for index = 1, size do count = add(parts, count, value[index], depth + 1) end
    else
      parts[count] = size < 16 and BYTES[0x80 + size] or long_head(0xde, size)
      for key, each in next, value do count = add(parts, add(parts, count, key, depth + 1), each, depth + 1) end
    end
  else
    parts[count] = value == true and "\195" or value == false and "\194" or "\192"
  end
  return count
end

-- Unpacking

-- By the first byte of a value: what the following bytes contain, and how many they are.
local SORTS, WIDTHS = {}, {}
for sort, widths in pairs({
  float = {[0xca] = 4, [0xcb] = 8},
  unsigned = {[0xcc] = 1, [0xcd] = 2, [0xce] = 4, [0xcf] = 8},
  signed = {[0xd0] = 1, [0xd1] = 2, [0xd2] = 4, [0xd3] = 8},
  string = {[0xc4] = 1, [0xc5] = 2, [0xc6] = 4, [0xd9] = 1, [0xda] = 2, [0xdb] = 4},
  array = {[0xdc] = 2, [0xdd] = 4},
  map = {[0xde] = 2, [0xdf] = 4},
}) do
  for code, width in pairs(widths) do SORTS[code], WIDTHS[code] = sort, width end
end

local function refuse_short_input() fail("Missing bytes in input.") end

-- The value that begins at `at`, and the position behind it.
local function read(data, at, depth)
  local code = byte(data, at) or refuse_short_input()
  local sort, length
  at = at + 1
  if code < 0x80 then
    return code, at
  elseif code < 0xc0 then
    sort = code >= 0xa0 and "string" or code >= 0x90 and "array" or "map"
    length = code % (code >= 0xa0 and 32 or 16)
  elseif code >= 0xe0 then
    return code - 256, at
  elseif code == 0xc0 then
    return nil, at
  elseif code == 0xc2 or code == 0xc3 then
    return code == 0xc3, at
  else
    local width = WIDTHS[code] or fail("Bad data format in input.")
    if at + width - 1 > #data then refuse_short_input() end
    sort = SORTS[code]
    if sort == "float" then return to_float(data, at, width), at + width end
    length, at = to_integer(data, at, width, sort == "signed"), at + width
    if sort == "signed" or sort == "unsigned" then return length, at end
  end
  if sort == "string" then
    if at + length - 1 > #data then refuse_short_input() end
    return sub(data, at, at + length - 1), at + length
  end
  if depth > MAX_UNPACKED_DEPTH then fail("stack overflow (too many nested tables in input)") end
  local result = {}
  for index = 1, length do
    local key = index
    if sort == "map" then key, at = read(data, at, depth + 1) end
    result[key], at = read(data, at, depth + 1)
  end
  return result, at
end

-- Up to `limit` values behind `offset`, after the offset of the rest or -1. Without both, just all values.
local function read_some(name, data, limit, offset)
  data = arguments.text(data, 1, name)
  if offset < 0 or limit < 0 then
    fail("Invalid request to unpack with offset of " .. offset .. " and limit of " .. #data .. ".")
  elseif offset > #data then
    fail("Start offset " .. offset .. " greater than input length " .. #data .. ".")
  end
  local reads_all = limit == 0 and offset == 0
  local values, count, at = {}, 0, offset + 1
  while at <= #data and (reads_all or count < limit) do
    count = count + 1
    values[count], at = read(data, at, 0)
  end
  if reads_all then return unpack(values, 1, count) end
  return at > #data and -1 or at - 1, unpack(values, 1, count)
end

local cmsgpack = {}

function cmsgpack.pack(...)
  local values, parts, count = {...}, {}, 0
  if select("#", ...) == 0 then arguments.refuse(0, "pack", "MessagePack pack needs input.") end
  for index = 1, select("#", ...) do count = add(parts, count, values[index], 0) end
  return concat(parts)
end

function cmsgpack.unpack(data)
  return read_some("unpack", data, 0, 0)
end

function cmsgpack.unpack_one(data, offset)
  return read_some("unpack_one", data, 1, arguments.integer(offset or 0, 2, "unpack_one"))
end

function cmsgpack.unpack_limit(data, limit, offset)
  local name = "unpack_limit"
  return read_some(name, data, arguments.integer(limit, 2, name), arguments.integer(offset or 0, 3, name))
end

return with_shortcuts("cmsgpack", cmsgpack)
