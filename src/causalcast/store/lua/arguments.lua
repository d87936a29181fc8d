-- The checks of arguments that Lua's C functions make, for the libraries that are written in Lua.
local is_shortcut = ...
local type, tonumber, format = type, tonumber, string.format

local arguments = {}

-- Raise an error at the position of the script that has called a library.
function arguments.fail(message)
  local own, level = debug.getinfo(1, "S").source, 1
  repeat
    level = level + 1
    local frame = debug.getinfo(level, "Sf")
  until not frame or frame.source ~= own and frame.what ~= "tail" and not is_shortcut[frame.func]
  error(message, level)
end

function arguments.refuse(position, name, reason)
  arguments.fail(format("bad argument #%d to '%s' (%s)", position, name, reason))
end

local function refuse_type(value, position, name, expected)
  arguments.refuse(position, name, expected .. " expected, got " .. (value == nil and "no value" or type(value)))
end

-- A number, or the number in a string.
function arguments.number(value, position, name)
  return tonumber(value or false) or refuse_type(value, position, name, "number")
end

-- The same without its fraction.
function arguments.integer(value, position, name)
  return (math.modf(arguments.number(value, position, name)))
end

-- A string, or a number as a string.
function arguments.text(value, position, name)
  local kind = type(value)
  if kind == "string" then return value end
  return kind == "number" and value .. "" or refuse_type(value, position, name, "string")
end

return arguments
