-- The world of a script. It sees only `globals`, read-only, and never holds a Python object: each function of the host
-- is wrapped in a closure, and reports failure as (false, message).
local host, commands, instructions_per_check, sources = ...
local find, collect_above_kb = string.find, host.collect_above_kb

local aborted = false
local protected = setmetatable({}, {__mode = "k"})

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

local sealed = setmetatable({}, {__newindex = refuse, __metatable = false})
protected[sealed] = {}

local function read_only(content)
  local proxy = setmetatable({}, {__index = content, __newindex = refuse, __metatable = sealed})
  protected[proxy] = content
  return proxy
end

-- For functions that write to their first argument past its metatable.
local function guarded(write)
  return function(target, ...)
    if protected[target] then refuse() end
    return write(target, ...)
  end
end

-- No script can catch its own end: every function that catches errors passes its results through here.
local function unless_aborted(...)
  if aborted then error("aborted", 0) end
  return ...
end

local function check_time()
  aborted = aborted or host.must_abort()
  unless_aborted()
end

local MAX_STEPS = 2e7 -- of C functions between two looks at the clock, since no hook runs within them
local spent = 0

local function spend(steps)
  spent = spent + steps
  if spent > MAX_STEPS then
    spent = 0
    check_time()
  end
end

local function checked(ok, ...)
  check_time()
  if not ok then error((...), 3) end
  return ...
end

local MAX_UNMEASURED = 4 -- arguments, which the memory of the script bounds well enough
local MAX_PASSED_SINGLY = 100 -- arguments; the host takes more of them faster from a table

local max_memory_bytes = host.max_memory_bytes

-- The host gets a copy of each argument, and many arguments may be one long string.
local function require_room_for(values, count)
  local bytes = 0
  for index = 1, count do
    local value = values[index]
    if type(value) == "string" then bytes = bytes + #value end
  end
  if bytes > max_memory_bytes then error("not enough memory", 0) end
end

local function wrapped(functions)
  local library = {}
  for name, call in pairs(functions) do
    library[name] = function(...)
      local count = select("#", ...)
      if count > MAX_UNMEASURED and count * gcinfo() * 1024 > max_memory_bytes then require_room_for({...}, count) end
      if count > MAX_PASSED_SINGLY then return checked(host.call_with_table(call, {...}, count, unpack)) end
      return checked(call(...))
    end
  end
  return library
end

local function pick(source, names)
  local library = {}
  for name in names:gmatch("%S+") do library[name] = source[name] end
  return library
end

local function is_error(value)
  return type(value) == "table" and type(rawget(value, "err")) == "string"
end

local globals = pick(_G, "assert error gcinfo getmetatable ipairs next rawequal select tonumber tostring type _VERSION")
local environment = read_only(globals)
globals._G = environment
globals.rawset = guarded(rawset)
globals.setmetatable = guarded(setmetatable)

function globals.rawget(source, key) return rawget(protected[source] or source, key) end
function globals.collectgarbage(option) return collectgarbage(option == "count" and option or "step") end

function globals.pairs(source)
  local content = protected[source]
  if content then return function(_, key) return next(content, key) end end
  return pairs(source)
end

-- Lua 5.1 computes the number of results in a C int.
function globals.unpack(list, first, last)
  if not (first or last) then return unpack(list) end
  first, last = first or 1, last or #list
  if not (math.abs(first) < 2 ^ 30 and math.abs(last) < 2 ^ 30) then error("too many results to unpack", 2) end
  return unpack(list, first, last)
end

local function with_text_error(ok, ...)
  unless_aborted()
  if not ok and is_error((...)) then return ok, (...).err end
  return ok, ...
end

function globals.pcall(...) return with_text_error(pcall(...)) end

-- A handler runs inside the hook that raised the error, where no hook would end it.
function globals.xpcall(body, handler)
  return unless_aborted(xpcall(body, function(problem) return aborted or handler(problem) end))
end

local function compile(source, name)
  if source:byte(1) == 27 then return nil, "binary chunks are not loaded" end
  local chunk, problem = loadstring(source, name)
  return chunk and setfenv(chunk, environment), problem
end

function globals.loadstring(source) return compile(tostring(source), "=(loadstring)") end

-- The debug library keeps a hook for each coroutine. It is set only while one runs, or its entry would stay for ever.
local coroutines = pick(coroutine, "create running status yield")

local function unhooked(thread, ...)
  debug.sethook(thread)
  check_time()
  return ...
end

function coroutines.resume(thread, ...)
  if coroutine.status(thread) ~= "suspended" then return coroutine.resume(thread) end
  debug.sethook(thread, check_time, "", instructions_per_check)
  return unhooked(thread, coroutine.resume(thread, ...))
end

function coroutines.wrap(body)
  local thread = coroutine.create(body)
  return function(...) return checked(coroutines.resume(thread, ...)) end
end

local redis = wrapped(commands)
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = host.version, host.version_number

function redis.call(...)
  local reply = redis.pcall(...)
  if is_error(reply) then error(reply) end
  return reply
end

function redis.status_reply(text) return {ok = text} end
function redis.replicate_commands() return true end

function redis.error_reply(text)
  if type(text) ~= "string" then return {err = "ERR wrong number or type of arguments"} end
  text = text:gsub("^-", "")
  return {err = text:find(" ") and text or "ERR " .. text}
end

function redis.set_repl(flags)
  if flags ~= redis.REPL_ALL then error("Invalid replication flags: every write reaches every site", 2) end
end

-- The libraries use Lua's own functions on strings, not the bounded ones that scripts get.
local of_libraries = setmetatable({string = pick(string, "byte char find format gmatch gsub match rep reverse sub")}, {
  __index = _G,
})

local function load_file(name, ...)
  return setfenv(assert(loadstring(sources[name], "=library")), of_libraries)(...)
end

local forget_texts = assert(loadstring(sources.patterns, "=patterns"))(spend, MAX_STEPS)

for _, name in ipairs({"lower", "upper", "reverse"}) do
  local convert = string[name]
  string[name] = function(text)
    if type(text) == "string" then spend(#text) end
    return convert(text)
  end
end

local repeated, sort = string.rep, table.sort
local LONG_REPETITION, MAX_SORTED_IN_C = 4096, 5000

-- C adds one byte at a time, so a long result is made by doubling.
function string.rep(text, count)
  if text == "" then return text end
  if type(count) ~= "number" or not (count > LONG_REPETITION) or type(text) ~= "string" then
    local result = repeated(text, count)
    spend(#result)
    return result
  end
  if #text * count > host.max_memory_bytes then error("not enough memory", 0) end
  local half = string.rep(text, math.floor(count / 2))
  spend(#half)
  return half .. half .. (count % 2 >= 1 and text or "")
end

local function is_less(a, b) return a < b end

-- A comparison in Lua lets the hook end a long sort.
function table.sort(list, precedes)
  local length = type(list) == "table" and #list or 0
  spend(length * length)
  return sort(list, precedes or length > MAX_SORTED_IN_C and is_less or nil)
end

getmetatable("").__metatable = sealed
table.insert = guarded(table.insert)

for name, library in pairs({
  redis = redis, string = string, table = table, math = math, coroutine = coroutines, os = pick(os, "clock"),
}) do
  globals[name] = read_only(library)
end

-- These are loaded at their first use, since each collection of garbage visits all that is loaded.
local ON_DEMAND = {bit = true, cjson = true, cmsgpack = true, struct = true}
local reset_cjson
local make_shortcut = host.shortcuts and package.loadlib(host.shortcuts, "causalcast_shortcut")
if host.is_compiled and not make_shortcut then host.warn_of_no_shortcuts() end
local is_shortcut = {}

-- A copy of a library with the shortcuts that this build has: see `shortcuts.py`.
local function with_shortcuts(name, library)
  local copy = {}
  for key, general in pairs(library) do
    local shortcut = make_shortcut and make_shortcut(name .. "." .. key, general, check_time, library.null)
    if shortcut then is_shortcut[shortcut] = true end
    copy[key] = shortcut or general
  end
  return copy
end

setmetatable(globals, {__index = function(_, name)
  if not ON_DEMAND[name] then
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end
  local library, reset = load_file(name, load_file("arguments", is_shortcut), load_file("binary"), with_shortcuts)
  reset_cjson = reset or reset_cjson
  globals[name] = read_only(library)
  return globals[name]
end})

local where

local function locate(problem)
  for level = 2, 12 do
    local frame = debug.getinfo(level, "Sl")
    if frame and find(frame.source, "^@user_") then
      where = frame.source .. ":" .. frame.currentline
      break
    end
  end
  return problem
end

local running = false
-- Garbage is collected between two scripts once the memory has grown by this factor and by so much.
local GROWTH, LEAST_GROWTH_KB, collect_at_kb = 1.125, 48, 0

local function check_script()
  if (aborted or host.must_abort()) and debug.getinfo(2, "f").func ~= running then check_time() end
end

local body, keys, arguments

local function enter() return body(keys, arguments) end

-- After the script come a count with so many keys and then the arguments, or nil and a table of each.
local function run(script, count, ...)
  if count then
    keys, arguments = {}, {select(count + 1, ...)}
    if count > 0 then keys = {unpack({...}, 1, count)} end
  else
    keys, arguments = ...
  end
  aborted, running, where, body = false, run, "?", script
  globals.KEYS, globals.ARGV = keys, arguments
  debug.sethook(check_script, "", instructions_per_check)
  local ok, result = xpcall(enter, locate)
  debug.sethook()
  globals.KEYS, globals.ARGV, body, keys, arguments = nil
  forget_texts()
  if reset_cjson then reset_cjson() end
  if collectgarbage("count") > collect_at_kb then
    collectgarbage("collect")
    collect_at_kb = math.min(collectgarbage("count") * GROWTH + LEAST_GROWTH_KB, collect_above_kb)
  end
  return ok, result, where
end

return compile, run
