-- The library `cjson`. Strings are bytes, and are not checked to be UTF-8. Returns the library, and a function that
-- undoes a script's settings.
local arguments, _, with_shortcuts = ...
local fail = arguments.fail
local byte, char, find, format, gsub = string.byte, string.char, string.find, string.format, string.gsub
local match, sub, concat = string.match, string.sub, table.concat
local next, rawget, tonumber, type = next, rawget, tonumber, type

local null = newproxy()
local cjson = {null = null} -- these functions go by `settings`; `library` makes what scripts get

-- Settings

local MAX_DEPTH = 4000 -- whatever a script sets, since Lua's own stack ends not far beyond
local DEFAULTS = {__index = {
  encode_max_depth = 1000, decode_max_depth = 1000, encode_number_precision = 14, encode_keep_buffer = true,
  encode_invalid_numbers = false, decode_invalid_numbers = true,
  converts_sparse = false, sparse_ratio = 2, sparse_safe = 10,
}}
-- The state of the library that was called last, and its settings. Each result of `cjson.new` has a state of its own.
local state, settings = {}, DEFAULTS.__index

local function set(key, value)
  if settings == DEFAULTS.__index then settings = setmetatable({}, DEFAULTS) end
  state.settings = settings
  settings[key] = value
end

local function integer_setting(name, key, value, least, most)
  if value ~= nil then
    value = arguments.integer(value, 1, name)
    if not (least <= value and value <= most) then
      arguments.refuse(1, name, format("expected integer between %d and %d", least, most))
    end
    set(key, value)
  end
  return settings[key]
end

local function switch_setting(name, key, value)
  if value == "null" and key == "encode_invalid_numbers" then
    set(key, value)
  elseif value == true or value == false or value == "on" or value == "off" then
    set(key, value == true or value == "on")
  elseif value ~= nil then
    arguments.refuse(1, name, "invalid option '" .. tostring(value) .. "'")
  end
  return settings[key]
end

for name, most in pairs({encode_max_depth = 2 ^ 31 - 1, decode_max_depth = 2 ^ 31 - 1, encode_number_precision = 17}) do
  cjson[name] = function(value) return integer_setting(name, name, value, 1, most) end
end
for _, name in ipairs({"encode_keep_buffer", "encode_invalid_numbers", "decode_invalid_numbers"}) do
  cjson[name] = function(value) return switch_setting(name, name, value) end
end

function cjson.encode_sparse_array(converts, ratio, safe)
  local name = "encode_sparse_array"
  return switch_setting(name, "converts_sparse", converts), integer_setting(name, "sparse_ratio", ratio, 0, 2 ^ 31 - 1),
    integer_setting(name, "sparse_safe", safe, 0, 2 ^ 31 - 1)
end

-- Encoding

local UNESCAPED = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local ESCAPED = {["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPED[character] = "\\" .. letter end

local NEEDS_NO_ESCAPE = '^[_-~0-[ #-.!%]^\128-\255]*$'

local function escaped(text)
  if find(text, NEEDS_NO_ESCAPE) then return text end
  return (gsub(text, '[%z\1-\31"\\/\127]', ESCAPED))
end

local function refuse_value(value, reason) fail("Cannot serialise " .. type(value) .. ": " .. reason) end

-- A number as a string, or as itself where `table.concat` prints it rightly.
local function printed(number)
  if number - number ~= 0 then
    local allowed = settings.encode_invalid_numbers or refuse_value(number, "must not be NaN or Inf")
    return allowed == "null" and "null" or number ~= number and "nan" or number
  end
  local precision = settings.encode_number_precision
  return precision == 14 and number or format("%." .. precision .. "g", number)
end

local MAX_INDEX = 2 ^ 31 - 1 -- a greater key, such as a time in milliseconds, makes an object in Redis

-- The greatest index of a table that is encoded as an array, or 0.
local function array_length(value)
  local last, count = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or key > MAX_INDEX or key % 1 ~= 0 then return 0 end
    if key > last then last = key end
    count = count + 1
  end
  local ratio = last > count and settings.sparse_ratio or 0
  if ratio > 0 and last > count * ratio and last > settings.sparse_safe then
    return settings.converts_sparse and 0 or refuse_value(value, "excessively sparse array")
  end
  return last
end

local function scalar(value, kind)
  if kind == "string" then return '"' .. escaped(value) .. '"' end
  if kind == "number" then return printed(value) end
  if kind == "boolean" then return value and "true" or "false" end
  return (value == nil or value == null) and "null" or refuse_value(value, "type not supported")
end

-- What precedes the value of a key, after a comma.
local function label_of(key)
  local text = type(key) == "string" and escaped(key) or type(key) == "number" and printed(key)
  return ',"' .. (text or refuse_value(key, "table key must be a number or string")) .. '":'
end

local MAX_KNOWN = 4096
-- During one call of `encode`: the text of some keys and scalars. Documents repeat theirs, and printing is slow.
local labels, texts, known

local function remembered(cache, key, text)
  if known < MAX_KNOWN and key and key ~= 0 and key == key then -- 0 and -0 would be one key
    text = text .. ""
    cache[key], known = text, known + 1
  end
  return text
end

-- The text of a value that `texts` lacks. Once that is full, the commonest values are spared all further calls.
local function new_text(value, kind)
  if known < MAX_KNOWN then return remembered(texts, value, scalar(value, kind)) end
  if kind == "string" and find(value, NEEDS_NO_ESCAPE) then return '"' .. value .. '"' end
  if kind == "number" and value - value == 0 and settings.encode_number_precision == 14 then return value end
  return scalar(value, kind)
end

-- Add a table to `parts`, which has `count` strings, and return the new count.
local function add(parts, count, value, depth)
  if depth > settings.encode_max_depth or depth > MAX_DEPTH then
    fail("Cannot serialise, excessive nesting (" .. depth .. ")")
  end
  local first = next(value)
  if first == nil then
    parts[count + 1] = "{}"
    return count + 1
  end
  local length, start = type(first) == "number" and array_length(value) or 0, count + 1
  for index = 1, length do
    local each = rawget(value, index)
    local text = texts[each]
    parts[count + 1] = ","
    local kind = not text and type(each)
    if kind == "table" then
      count = add(parts, count + 1, each, depth + 1)
    else
      count = count + 2
      parts[count] = text or new_text(each, kind)
    end
  end
  if length > 0 then
    parts[start], parts[count + 1] = "[", "]"
    return count + 1
  end
  for key, each in next, value do
    local text = texts[each]
    parts[count + 1] = labels[key] or remembered(labels, key, label_of(key))
    local kind = not text and type(each)
    if kind == "table" then
      count = add(parts, count + 1, each, depth + 1)
    else
      count = count + 2
      parts[count] = text or new_text(each, kind)
    end
  end
  parts[start], parts[count + 1] = "{" .. sub(parts[start], 2), "}"
  return count + 1
end

function cjson.encode(...)
  if select("#", ...) ~= 1 then arguments.refuse(1, "encode", "expected 1 argument") end
  local value, parts = ..., {}
  if type(value) ~= "table" then return scalar(value, type(value)) .. "" end
  labels, texts, known = {}, {}, 0
  add(parts, 0, value, 1)
  return concat(parts)
end

-- Decoding

local QUOTE, COMMA, COLON, OPEN_ARRAY, CLOSE_ARRAY, OPEN_OBJECT, CLOSE_OBJECT, SPACE = byte('",:[]{} ', 1, -1)
local ZERO = byte("0")
local TOKENS = {
  [QUOTE] = "T_STRING", [COMMA] = "T_COMMA", [COLON] = "T_COLON", [OPEN_ARRAY] = "T_ARR_BEGIN", [0] = "T_END",
  [CLOSE_ARRAY] = "T_ARR_END", [OPEN_OBJECT] = "T_OBJ_BEGIN", [CLOSE_OBJECT] = "T_OBJ_END",
}
local WORDS = {[byte("t")] = {"true", true}, [byte("f")] = {"false", false}, [byte("n")] = {"null", null}}

local function refuse_text(expected, found, at)
  fail(format("Expected %s but found %s at character %d", expected, found, at))
end

local function refuse_token(text, at, expected)
  local code = byte(text, at) or 0
  local word = WORDS[code] and find(text, "^" .. WORDS[code][1], at) and (code == byte("n") and "T_NULL" or "T_BOOLEAN")
  refuse_text(expected, TOKENS[code] or word or find(text, "^%-?%d", at) and "T_NUMBER" or "invalid token", at)
end

-- The first byte from `at` on that is no white space, and its position.
local function peek(text, at)
  at = match(text, "^[ \n\t\r]*()", at)
  return byte(text, at), at
end

local function utf8(point)
  if point < 0x80 then return char(point) end
  local tail, mark, room = "", 0x80, 0x40
  while point >= room do
    tail = char(0x80 + point % 64) .. tail
    point, mark, room = (point - point % 64) / 64, mark + room, room / 2
  end
  return char(mark + point) .. tail
end

-- What the escape at `at` stands for, and the position behind it.
local function read_escape(text, at, expected)
  local letter = sub(text, at + 1, at + 1)
  if letter ~= "u" then return UNESCAPED[letter] or refuse_text(expected, "invalid escape code", at), at + 2 end
  local point = tonumber(match(text, "^%x%x%x%x", at + 2) or "", 16)
  if point and (point < 0xd800 or point > 0xdfff) then return utf8(point), at + 6 end
  local low = point and point < 0xdc00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6)
  if not low then refuse_text(expected, "invalid unicode escape code", at) end
  return utf8(0x10000 + (point - 0xd800) * 0x400 + tonumber(low, 16) - 0xdc00), at + 12
end

local function read_escaped_string(text, at, expected)
  local parts, count = {}, 0
  at = at + 1
  while true do
    parts[count + 1], at = match(text, '^([^"\\%z]*)()', at)
    local code = byte(text, at) or 0
    if code == QUOTE then return concat(parts), at + 1 end
    if code == 0 then refuse_text(expected, "unexpected end of string", at) end
    parts[count + 2], at = read_escape(text, at, expected)
    count = count + 2
  end
end

local SPECIAL_NUMBERS = {
  "^[+-]?0[xX]%x+", "^[+-]?[iI][nN][fF][iI][nN][iI][tT][yY]", "^[+-]?[iI][nN][fF]", "^[+-]?[nN][aA][nN]",
}

-- Anything but a string, a table or a plain number. C's `strtod` takes more than JSON has.
local function read_rare_value(text, at)
  local word = WORDS[byte(text, at) or 0]
  if word and sub(text, at, at + #word[1] - 1) == word[1] then return word[2], at + #word[1] end
  local digits
  for _, pattern in ipairs(SPECIAL_NUMBERS) do digits = digits or match(text, pattern, at) end
  local is_json = not digits and not find(text, "^%+", at) and not find(text, "^%-?0%d", at)
  if not digits and find(text, "^[%d+-]", at) then
    digits = match(text, "^[+-]?%d*%.?%d*[eE][+-]?%d+", at) or match(text, "^[+-]?%d*%.?%d*", at)
  end
  if not digits then refuse_token(text, at, "value") end
  local number = (is_json or settings.decode_invalid_numbers) and tonumber(digits)
  return number or refuse_text("value", "invalid number", at), at + #digits
end

local PLAIN_STRING = '^"([^"\\%z]*)"()(.?)'

-- The key of a member, and the position behind its colon.
local function read_key(text, at)
  local code, key
  code, at = peek(text, at)
  if code ~= QUOTE then refuse_token(text, at, "object key string") end
  key, at = read_escaped_string(text, at, "object key string")
  code, at = peek(text, at)
  return key, code == COLON and at + 1 or refuse_token(text, at, "colon")
end

-- The value that begins at `at` or behind white space, and the position behind it.
local function read(text, at, depth)
  local code = byte(text, at)
  if code and code <= SPACE then code, at = peek(text, at) end
  if code == QUOTE then
    local value, stop = match(text, PLAIN_STRING, at)
    if value then return value, stop end
    return read_escaped_string(text, at, "value")
  elseif code ~= OPEN_OBJECT and code ~= OPEN_ARRAY then
    local digits, stop = match(text, "^(%-?%d[%d.eE+-]*)()", at)
    local is_plain = digits and (code > ZERO or settings.decode_invalid_numbers and not find(text, "^[xX]", stop))
    local number = is_plain and tonumber(digits)
    if number then return number, stop end
    return read_rare_value(text, at)
  end
  if depth > settings.decode_max_depth or depth > MAX_DEPTH then
    fail(format("Found too many nested data structures (%d) at character %d", depth, at))
  end
  local key, is_object = 0, code == OPEN_OBJECT
  local close = is_object and CLOSE_OBJECT or CLOSE_ARRAY
  at = at + 1
  code = byte(text, at)
  if code and code <= SPACE then code, at = peek(text, at) end
  if code == close then return {}, at + 1 end
  local result = is_object and {} or {nil, nil} -- with room; in an object that would change the order of the keys
  while true do
    -- A call of C costs as much as the rest, so one match takes a key with the number or plain string behind it.
    local value, stop, following
    if is_object then
      local digits
      key, stop, digits, following = match(text, '^[ \n\t\r]*"([^"\\%z]*)": ?()([%d.]*)(.?)', at)
      if not key then
        key, at = read_key(text, at)
      elseif digits == "" then
        at = stop
        if following == '"' then value, stop, following = match(text, PLAIN_STRING, at) end
      else
        at = stop
        local is_whole = (following == "," or following == "}") and settings.decode_invalid_numbers
        value = is_whole and byte(digits) >= ZERO and tonumber(digits)
        stop = at + #digits
      end
    else
      key = key + 1
      value, stop, following = match(text, PLAIN_STRING, at)
    end
    if value then
      result[key], at = value, stop
    else
      result[key], at = read(text, at, depth + 1)
    end
    if not value or following ~= "," then
      code = byte(text, at)
      if code ~= close and code ~= COMMA then code, at = peek(text, at) end
      if code == close then return result, at + 1 end
      if code ~= COMMA then refuse_token(text, at, is_object and "comma or object end" or "comma or array end") end
    end
    at = at + 1
  end
end

function cjson.decode(...)
  if select("#", ...) ~= 1 then arguments.refuse(1, "decode", "expected 1 argument") end
  local text = arguments.text((...), 1, "decode")
  if #text >= 2 and find(text, "^.?%z") then fail("JSON parser does not support UTF-16 or UTF-32") end
  local value, at = read(text, 1, 1)
  local code, stop = peek(text, at)
  if code and code ~= 0 then refuse_token(text, stop, "the end") end
  return value
end

-- The shortcuts know only the default settings.
local for_defaults = with_shortcuts("cjson", cjson)

local function library(own)
  local made = {null = null}
  for name, general in pairs(cjson) do
    local shortcut = for_defaults[name]
    made[name] = made[name] or function(...)
      state, settings = own, own.settings
      return (settings == DEFAULTS.__index and shortcut or general)(...)
    end
  end
  function made.new() return library({settings = DEFAULTS.__index}) end
  return made
end

local shared = {settings = DEFAULTS.__index}
return library(shared), function() shared.settings, state, labels, texts = DEFAULTS.__index, nil, nil, nil end
