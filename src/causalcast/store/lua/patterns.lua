-- Bounds on string.find, match, gmatch and gsub. Their matcher backtracks in C, where no hook runs, so one call could
-- outlast any time limit. A call whose worst case is long is first rehearsed here, where the limit can end it. The
-- rehearsal tries the same alternatives in the same order; results and errors always come from the C function.
local check_time = ...
local find, gsub, sub = string.find, string.gsub, string.sub

local MAX_STEPS = 2e7 -- of the C matcher between two looks at the clock
local MAX_DEPTH = 200 -- of its recursion, which Lua 5.1 leaves unbounded; later versions have this bound

local function class_end(pattern, at)
  local first = sub(pattern, at, at)
  if first ~= "[" then return first == "%" and at + 1 or at end
  at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
  repeat
    at = at + (sub(pattern, at, at) == "%" and 2 or 1)
  until at > #pattern or sub(pattern, at, at) == "]"
  return at
end

-- The items of a pattern. `one` and `many` are anchored patterns that C matches without backtracking.
local function parse(pattern)
  local items, at, open, captures = {}, 1, {}, 0
  while at <= #pattern do
    local first, pair, last, item = sub(pattern, at, at), sub(pattern, at, at + 1), at, {}
    if first == "(" then
      captures = captures + 1
      item.opens, open[#open + 1] = captures, captures
    elseif first == ")" then
      item.closes, item.position = table.remove(open) or 0, items[#items] and items[#items].opens
    elseif find(pair, "^%%%d") then
      item.repeats, last = tonumber(sub(pair, 2)), at + 1
    elseif pair == "%b" or pair == "%f" or pair == "$" then
      last = pair == "%b" and at + 3 or pair == "%f" and class_end(pattern, at + 2) or at
      item.one = "^" .. sub(pattern, at, last)
    else
      last = class_end(pattern, at)
      item.one = first == "$" and "^%$" or "^" .. sub(pattern, at, last)
      if find(pattern, "^[*+?-]", last + 1) then
        last = last + 1
        item.quantifier = sub(pattern, last, last)
        item.many = item.one .. (item.quantifier == "?" and "?" or "*")
      end
    end
    items[#items + 1], at = item, last + 1
  end
  return items
end

-- The position after a match of the items from `index` on at `at`, or nil.
local function attempt(text, items, index, at, starts, stops, depth)
  if depth > MAX_DEPTH then error("pattern too complex", 0) end
  for place = index, #items do
    local item = items[place]
    if item.opens then
      starts[item.opens] = at
    elseif item.closes then
      stops[item.closes] = not item.position and at - 1
    elseif item.repeats then
      local captured = stops[item.repeats] and sub(text, starts[item.repeats] or 1, stops[item.repeats])
      if not captured or sub(text, at, at + #captured - 1) ~= captured then return nil end
      at = at + #captured
    elseif item.quantifier == "-" then
      for rest = at, #text + 1 do
        local stop = attempt(text, items, place + 1, rest, starts, stops, depth + 1)
        if stop or not find(text, item.one, rest) then return stop end
      end
    else
      local _, last = find(text, item.many or item.one, at)
      if not last then return nil end
      if item.many then
        for rest = last + 1, item.quantifier == "+" and at + 1 or at, -1 do
          local stop = attempt(text, items, place + 1, rest, starts, stops, depth + 1)
          if stop then return stop end
        end
        return nil
      end
      at = last + 1
    end
  end
  return at
end

-- Look for up to `most` matches from `at` on. Returns the position after the last one.
local function rehearse(text, pattern, at, most, anchored)
  local items, starts, stops, found = parse(anchored and sub(pattern, 2) or pattern), {}, {}, nil
  local first = items[items[1] and items[1].opens and 2 or 1]
  local required = not anchored and first and (first.quantifier or "+") == "+" and first.one
  required = required and not find(required, "^^%%b") and required ~= "^^" and "()" .. sub(required, 2)
  while most > 0 and at <= #text + 1 do
    if required then at = find(text, required, at) end
    if not at then break end
    local stop = attempt(text, items, 1, at, starts, stops, 0)
    if stop then found, most = stop, most - 1 end
    if anchored then break end
    at = math.max(stop or at, at + 1)
  end
  return found
end

local spent = 0

local function bound(text, pattern, at, most, anchors)
  if type(text) == "number" then text = tostring(text) end
  if type(text) ~= "string" or type(pattern) ~= "string" then return end
  local _, loops = gsub(gsub(pattern, "%%[b%d]", "*"), "[*+-]", "")
  local _, options = gsub(pattern, "%?", "")
  local steps = #pattern * (#text + 2) ^ (loops + 1) * 2 ^ options
  spent = spent + steps
  if spent <= MAX_STEPS then return end
  spent = 0
  check_time()
  if steps <= MAX_STEPS then return end
  at = math.modf(tonumber(at) or 1)
  at = math.min(math.max(1, at < 0 and #text + 1 + at or at), #text + 1)
  pattern = sub(pattern, 1, (find(pattern, "%z") or 0) - 1) -- C stops reading there
  rehearse(text, pattern, at, tonumber(most) or math.huge, anchors and sub(pattern, 1, 1) == "^")
end

local match, gmatch = string.match, string.gmatch

function string.find(text, pattern, at, plain)
  if not plain and type(pattern) == "string" and find(pattern, "[*+?%%.[-]") then bound(text, pattern, at, 1, true) end
  return find(text, pattern, at, plain)
end

function string.match(text, pattern, at)
  bound(text, pattern, at, 1, true)
  return match(text, pattern, at)
end

function string.gsub(text, pattern, replacement, most)
  bound(text, pattern, 1, most, true)
  return gsub(text, pattern, replacement, most)
end

function string.gmatch(text, pattern)
  bound(text, pattern, 1, nil, false)
  return gmatch(text, pattern)
end

string.gfind = string.gmatch

return rehearse
