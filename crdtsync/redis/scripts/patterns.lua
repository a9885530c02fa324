-- Offers find, match, gmatch and gsub in versions that the time limit can interrupt.
--
-- No hook runs inside Lua's own matcher, which can take years for a short pattern. It is used only where its worst
-- case is small. The matcher below takes the other cases.

local byte, char, sub = string.byte, string.char, string.sub
local find, gmatch, gsub, match = string.find, string.gmatch, string.gsub, string.match
local PATTERN_BYTES_MAX, CAPTURES_MAX = 4096, 32
local patterns = { steps_max = 1e7 }

local function text_of(value)
  if type(value) == "string" or type(value) == "number" then return tostring(value) end
  error("bad argument (string expected, got " .. type(value) .. ")", 3)
end

-- Each repetition, balance and back reference can multiply the steps by the length of the text.
local function is_quick(text, pattern, steps_for_match)
  if #pattern > PATTERN_BYTES_MAX then error("a pattern may have " .. PATTERN_BYTES_MAX .. " bytes", 3) end
  local loops = select(2, gsub(pattern, "[*+?-]", "")) + select(2, gsub(pattern, "%%[b1-9]", ""))
  return (#text + 2) ^ (loops + 1) * (#pattern + steps_for_match) <= patterns.steps_max
end

-- Return the table that says which bytes are in the class at an offset, and the offset after the class.
local function parse_class(pattern, at)
  local first, last = sub(pattern, at, at), at
  if first == "%" then
    last = at + 1
    if last > #pattern then error("malformed pattern (ends with '%')", 0) end
  elseif first == "[" then
    last = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
    repeat
      if last > #pattern then error("malformed pattern (missing ']')", 0) end
      last = last + (sub(pattern, last, last) == "%" and 2 or 1)
    until sub(pattern, last, last) == "]"
  elseif first ~= "." then
    return { [byte(first)] = true }, at + 1
  end
  local class = sub(pattern, at, last)
  local function learn(known, code)
    if not code then return false end
    known[code] = find(char(code), class) ~= nil
    return known[code]
  end
  return setmetatable({}, { __index = learn }), last + 1
end

local function parse(pattern, at)
  local items, open = { captures = 0 }, {}
  while at <= #pattern do
    local one, two, item = sub(pattern, at, at), sub(pattern, at, at + 1), {}
    if one == "(" then
      items.captures = items.captures + 1
      if items.captures > CAPTURES_MAX then error("too many captures", 0) end
      if two ~= "()" then open[#open + 1] = items.captures end
      item.opens, at = items.captures, at + (two == "()" and 2 or 1)
    elseif one == ")" then
      item.closes, at = table.remove(open) or error("invalid pattern capture", 0), at + 1
    elseif two == "$" then
      item.ends, at = true, at + 1
    elseif two == "%b" then
      if at + 3 > #pattern then error("unbalanced pattern", 0) end
      item.left, item.right, at = byte(pattern, at + 2), byte(pattern, at + 3), at + 4
    elseif two == "%f" then
      if sub(pattern, at + 2, at + 2) ~= "[" then error("missing '[' after '%f' in pattern", 0) end
      item.frontier, at = parse_class(pattern, at + 2)
    elseif find(two, "^%%%d") then
      item.repeats, at = tonumber(sub(two, 2)), at + 2
    else
      item.class, at = parse_class(pattern, at)
      item.times = match(pattern, "^[*+?-]?", at)
      at = at + #item.times
    end
    items[#items + 1] = item
  end
  if #open > 0 then error("unfinished capture", 0) end
  return items
end

local function after_balance(text, at, item)
  if byte(text, at) ~= item.left then return nil end
  local depth = 1
  for offset = at + 1, #text do
    local code = byte(text, offset)
    depth = depth + (code == item.right and -1 or code == item.left and 1 or 0)
    if depth == 0 then return offset + 1 end
  end
end

-- Match the items from `index` on at an offset, and return the offset after them. Captures go into starts and stops.
local function advance(text, at, items, index, starts, stops)
  local item = items[index]
  if not (item and at) then return at end
  if item.times == "-" then
    repeat
      local stop = advance(text, at, items, index + 1, starts, stops)
      if stop then return stop end
      at = at + 1
    until not item.class[byte(text, at - 1)]
    return nil
  elseif item.class then
    local times, count = item.times, 0
    local least, most = (times == "" or times == "+") and 1 or 0, (times == "" or times == "?") and 1 or #text
    while count < most and item.class[byte(text, at + count)] do count = count + 1 end
    for taken = count, least, -1 do
      local stop = advance(text, at + taken, items, index + 1, starts, stops)
      if stop then return stop end
    end
    return nil
  elseif item.opens then
    starts[item.opens] = at
  elseif item.closes then
    stops[item.closes] = at
  elseif item.ends then
    at = at > #text and at
  elseif item.left then
    at = after_balance(text, at, item)
  elseif item.frontier then
    at = not item.frontier[byte(text, at - 1) or 0] and item.frontier[byte(text, at) or 0] and at
  else
    if not stops[item.repeats] then error("invalid capture index", 0) end
    local earlier = sub(text, starts[item.repeats], stops[item.repeats] - 1)
    at = sub(text, at, at + #earlier - 1) == earlier and at + #earlier
  end
  return advance(text, at, items, index + 1, starts, stops)
end

-- Return an iterator over the matches from an offset on. It gives their first and last offsets, and their captures.
local function matches(text, pattern, at, may_anchor)
  local is_anchored = may_anchor and sub(pattern, 1, 1) == "^"
  local items, last_start = parse(match(pattern, "^%Z*"), is_anchored and 2 or 1), is_anchored and at or #text + 1
  local starts, stops = {}, {}
  return function()
    for first = at, last_start do
      local stop = advance(text, first, items, 1, starts, stops)
      if stop then
        local captures = {}
        for number, start in ipairs(starts) do
          captures[number] = stops[number] and sub(text, start, stops[number] - 1) or start
        end
        at = math.max(stop, first + 1)
        return first, stop - 1, captures
      end
    end
  end
end

local function captured(text, first, last, captures)
  if not first then return nil end
  if #captures == 0 then return sub(text, first, last) end
  return unpack(captures)
end

local function find_plain(text, part, start)
  if #text * #part <= patterns.steps_max then return find(text, part, start, true) end
  local lead = sub(part, 1, 1)
  local at = find(text, lead, start, true)
  while at and sub(text, at, at + #part - 1) ~= part do at = find(text, lead, at + 1, true) end
  if not at then return nil end
  return at, at + #part - 1
end

function patterns.find(text, pattern, start, is_plain)
  text, pattern = text_of(text), text_of(pattern)
  if is_plain or not find(pattern, "[%^$*+?.([%%-]") then return find_plain(text, pattern, start) end
  if is_quick(text, pattern, 1) then return find(text, pattern, start) end
  local first, last, captures = matches(text, pattern, find(text, "", start), true)()
  if not first then return nil end
  return first, last, unpack(captures)
end

function patterns.match(text, pattern, start)
  text, pattern = text_of(text), text_of(pattern)
  if is_quick(text, pattern, 1) then return match(text, pattern, start) end
  return captured(text, matches(text, pattern, find(text, "", start), true)())
end

function patterns.gmatch(text, pattern)
  text, pattern = text_of(text), text_of(pattern)
  if is_quick(text, pattern, 1) then
    local next_captures = gmatch(text, pattern)
    return function() return next_captures() end -- in Lua, so that the hook runs even if gsub calls it
  end
  local next_match = matches(text, pattern, 1, false)
  return function() return captured(text, next_match()) end
end

local function replaced(replacement, whole, ...)
  if type(replacement) == "function" then return replacement(...) end
  if type(replacement) == "table" then return replacement[(...)] end
  local captures = { [0] = whole, ... }
  return (gsub(replacement, "%%(.)", function(name)
    return not tonumber(name) and name or captures[tonumber(name)] or error("invalid capture index", 0)
  end))
end

function patterns.gsub(text, pattern, replacement, most)
  text, pattern = text_of(text), text_of(pattern)
  if is_quick(text, pattern, type(replacement) == "string" and #replacement + 1 or 100) then
    return gsub(text, pattern, replacement, most)
  end
  local parts, copied, count = {}, 0, 0
  for first, last, captures in matches(text, pattern, 1, true) do
    if most and count + 1 > tonumber(most) then break end
    local whole = sub(text, first, last)
    local new = replaced(replacement, whole, captured(text, first, last, captures)) or whole
    parts[count + 1], copied, count = sub(text, copied + 1, first - 1) .. text_of(new), last, count + 1
  end
  return table.concat(parts) .. sub(text, copied + 1), count
end

return patterns
